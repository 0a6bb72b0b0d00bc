#include "report/api_change.h"

#include "doc/fields.h"

namespace ndp::report {
namespace {

constexpr char kKey[] = "apiChange";

struct ChangeFormat {
  static void Fields(auto& io, doc::Is<ApiChange> auto& change) {
    io("label", change.label);
    io("chosen", change.chosen);
    io("takesClaims", change.takes_claims);
    io("resources", change.resources);
    io("obstacles", change.obstacles);
    io("limits", change.limits);
  }
};

}  // namespace

void AddToStatus(const ApiChange& change, doc::Value& status) {
  status.Set(kKey, doc::Write(ChangeFormat(), change));
}

std::optional<ApiChange> ApiChangeIn(const doc::Value& status) {
  if (!status.At(kKey).is_map()) return std::nullopt;
  return doc::Read<ApiChange>(ChangeFormat(), status.At(kKey));
}

}  // namespace ndp::report
