// Amounts of memory, read as Kubernetes reads them and written for people.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

namespace ndp {

// A Kubernetes quantity ("3G", "1.5Gi", "2k", "1e9", "500m"), rounded up to a whole number.
// nullopt if the text is not one, or if it is negative or above 2^62.
std::optional<std::uint64_t> ParseQuantity(std::string_view text);

// "3 GiB", "1.5 GiB" or "2861 MiB". It is exact, so it suits limits.
std::string MibText(std::uint64_t mib);

// The whole text must be a decimal number, such as 0.5 or 1e3, or "inf" or "nan".
std::optional<double> ParseDouble(std::string_view text);

}  // namespace ndp
