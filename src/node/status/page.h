// A report as a web page. It works without its script, which only keeps it up to date.
// Pure, any thread.
#pragma once

#include <string>
#include <string_view>

#include "report/node_report.h"

namespace ndp::status {

// `nonce`: by which the browser knows the page's own script and style.
std::string RenderPage(const report::NodeReport& status, std::string_view nonce);

}  // namespace ndp::status
