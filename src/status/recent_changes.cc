#include "status/recent_changes.h"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

namespace ndp::status {
namespace {

// "1g.10gb × 7".
std::string MigLayout(const doc::Value& gpu) {
  std::map<std::string, int> profiles;
  for (const doc::Value& device : gpu.At("migDevices").items())
    ++profiles[device.TextAt("profile")];
  std::vector<std::string> parts;
  for (const auto& [profile, count] : profiles) {
    parts.push_back(count == 1 ? profile : fmt::format("{} × {}", profile, count));
  }
  return fmt::format("{}", fmt::join(parts, ", "));
}

}  // namespace

RecentChanges::Facts RecentChanges::FactsOf(const doc::Value& status) {
  Facts facts;
  for (const doc::Value& condition : status.At("conditions").items()) {
    const std::string subject = fmt::format("{} {} {}", condition.TextAt("reason"),
                                            condition.TextAt("gpu"), condition.TextAt("resource"));
    const std::string message = condition.TextAt("message");
    // A message may contain a figure that often changes, so it is not the value.
    facts.try_emplace(subject, Fact{.begun = message,
                                    .ended = "ended: " + message,
                                    .time = condition.TextAt("since"),
                                    .index = condition.TextAt("index"),
                                    .gpu = condition.TextAt("gpu")});
  }
  for (const doc::Value& gpu : status.At("gpus").items()) {
    const std::string layout = MigLayout(gpu);
    facts["MIG " + gpu.TextAt("uuid")] = {
        .value = layout,
        .begun = layout.empty() ? "no MIG devices any more" : "new MIG devices: " + layout,
        .index = gpu.TextAt("index"),
        .gpu = gpu.TextAt("uuid")};
  }
  for (const doc::Value& resource : status.At("resources").items()) {
    const doc::Value& registration = resource.At("registration");
    if (registration.TextAt("registered") != "true") continue;
    const std::string name = resource.TextAt("name");
    facts[name] = {.value = registration.TextAt("registrations"),
                   .begun = name + " registered at the kubelet",
                   .ended = name + " is no longer registered at the kubelet",
                   .time = registration.TextAt("since")};
  }
  for (const doc::Value& setting : status.At("changedSettings").items()) {
    const std::string name = setting.TextAt("name");
    facts["setting " + name] = {.value = setting.TextAt("value"),
                                .begun = fmt::format("{} is now {}", name, setting.TextAt("value")),
                                .ended = fmt::format("{} has its default again", name)};
  }
  const doc::Value& driver = status.At("driver");
  if (const std::string version = driver.TextAt("version"); !version.empty()) {
    facts["driver"] = {.value = version, .begun = "driver " + version};
  }
  if (const std::string version = driver.TextAt("toolkitVersion"); !version.empty()) {
    facts["toolkit"] = {.value = version,
                        .begun = "container toolkit " + version,
                        .ended = "the container toolkit was removed"};
  }
  if (const std::string since = driver.TextAt("releasedSince"); !since.empty()) {
    facts["released"] = {.value = since,
                         .begun = "driver released",
                         .ended = "the driver is used again",
                         .time = since};
  }
  if (const std::string strategy = status.At("deviceList").TextAt("strategy"); !strategy.empty()) {
    facts["device list"] = {.value = strategy,
                            .begun = "containers get their devices by " + strategy};
  }
  return facts;
}

void RecentChanges::Update(const doc::Value& status) {
  const std::string now = status.TextAt("time");
  const bool first = changes_.empty();
  Facts facts = FactsOf(status);
  if (first) {
    const std::string driver = status.At("driver").TextAt("version");
    Add({now, "", "",
         status.TextAt("version") + " started" + (driver.empty() ? "" : ", driver " + driver)});
  }
  for (const auto& [subject, fact] : facts) {
    const auto before = facts_.find(subject);
    if (before != facts_.end() && before->second.value == fact.value) continue;
    // At the start, what has no time of its own is not a change.
    if (first && fact.time.empty()) continue;
    Add({fact.time.empty() ? now : fact.time, fact.index, fact.gpu, fact.begun});
  }
  for (const auto& [subject, fact] : facts_) {
    if (!facts.contains(subject)) Add({now, fact.index, fact.gpu, fact.ended});
  }
  facts_ = std::move(facts);
}

void RecentChanges::Add(Change change) {
  if (change.text.empty()) return;
  const auto later = std::ranges::upper_bound(changes_, change.time, {}, &Change::time);
  changes_.insert(later, std::move(change));
  if (changes_.size() > kMaxChanges) changes_.erase(changes_.begin());
}

doc::Value RecentChanges::List() const {
  doc::Value out = doc::Value::List();
  for (auto change = changes_.rbegin(); change != changes_.rend(); ++change) {
    doc::Value entry = doc::Value::Map();
    entry.Set("time", change->time);
    if (!change->index.empty()) entry.Set("index", std::stoi(change->index));
    if (!change->gpu.empty()) entry.Set("gpu", change->gpu);
    entry.Set("text", change->text);
    out.Append(std::move(entry));
  }
  return out;
}

}  // namespace ndp::status
