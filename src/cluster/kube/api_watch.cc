#include "kube/api_watch.h"

#include <fmt/format.h>

#include <algorithm>
#include <random>

#include "doc/json.h"
#include "kube/api_connection.h"
#include "kube/object.h"

namespace ndp::kube {
namespace {

// A server that always ends the watch earlier would make us connect all the time.
constexpr Duration kShortestWatch = std::chrono::seconds(1);

bool IsVersionTooNew(const ApiResponse& answer) {
  const doc::Value& causes = answer.body.At("details").At("causes");
  return !ItemWith(causes, "reason", "ResourceVersionTooLarge").is_null();
}

}  // namespace

struct ApiWatch::State : std::enable_shared_from_this<State> {
  State(std::shared_ptr<ApiServer> the_server, std::string the_path, Changed on_change,
        Trouble on_trouble, Duration silence)
      : server(std::move(the_server)),
        path(std::move(the_path)),
        changed(std::move(on_change)),
        trouble(std::move(on_trouble)),
        longest_silence(silence) {}

  const std::shared_ptr<ApiServer> server;
  const std::string path;
  const Changed changed;
  const Trouble trouble;
  const Duration longest_silence;
  bool metadata_only = true;
  std::function<void()> after_list;
  Backoff backoff{server->limits.retry};
  // The last one seen. A list must not be older, or a server that lags would undo changes. "0": any
  // from the server's cache. Empty: the newest.
  std::string version = "0";
  bool listed = false;  // the watch can go on from `version`
  std::string line;     // the beginning of an event
  std::string last_error;
  std::shared_ptr<ApiConnection> connection;  // null when the watch has been destroyed
  MonoTime begun = {};
  bool heard = false;      // an event has come over this connection
  bool forgotten = false;  // the watch has not worked since the server had forgotten our version
  bool forbidden = false;
  os::EventLoop::Handle timer;  // ends a silence, or the wait after an error

  std::string Path(std::string_view query) const {
    return fmt::format("{}{}{}", path, path.contains('?') ? '&' : '?', query);
  }
  void Connect();
  void List(std::string_view query);
  void OnList(const ApiResponse& list);
  void Follow();
  void OnPart(std::string_view part);
  void OnEvent(const std::string& text);
  void OnEnd(const ApiResponse& end);
  void OnRefused(std::int64_t status, const std::string& error);
  void Retry(const std::string& error);
  void Tell(const std::string& error);
};

void ApiWatch::State::Connect() {
  timer.Cancel();
  connection = std::make_shared<ApiConnection>(server);
  if (listed) return Follow();
  // A watch could begin with all objects itself, but new API servers refuse that if their etcd is
  // old.
  List("resourceVersion=" + version);
}

void ApiWatch::State::List(std::string_view query) {
  connection->Send({.path = Path(query), .metadata_only = metadata_only},
                   [this](const ApiResponse& list) { OnList(list); });
}

void ApiWatch::State::OnList(const ApiResponse& list) {
  const auto keep = shared_from_this();
  forbidden = list.status == 403;
  // Our version is too old for the server, or too new, as after etcd was restored from a backup.
  if ((list.status == 410 || IsVersionTooNew(list)) && !version.empty()) {
    version.clear();
    return Connect();
  }
  if (!list.ok()) return Retry(list.error);
  const doc::Value* items = list.body.Find("items");
  const doc::Value& metadata = list.body.At("metadata");
  if (items == nullptr || metadata.TextAt("resourceVersion").empty()) {
    return Retry(fmt::format("{} does not answer {} with a list", server->access.address(), path));
  }
  for (const doc::Value& object : items->items()) {
    changed(Change::kSet, object);
    if (!connection) return;  // the watch has been destroyed
  }
  if (const std::string next = metadata.TextAt("continue"); !next.empty()) {
    return List("continue=" + next);
  }
  version = metadata.TextAt("resourceVersion");
  listed = true;
  Follow();
  if (after_list) after_list();
}

void ApiWatch::State::Follow() {
  line.clear();
  heard = false;
  begun = server->clock.Now();
  // At different times, so that not all nodes come back at once.
  std::random_device random;
  const int seconds = std::uniform_int_distribution<>(30 * 60, 60 * 60)(random);
  connection->Send(
      {.path = Path(
           fmt::format("watch=true&allowWatchBookmarks=true&resourceVersion={}&timeoutSeconds={}",
                       version, seconds)),
       .metadata_only = metadata_only},
      [this](const ApiResponse& end) { OnEnd(end); },
      [this](std::string_view part) { OnPart(part); });
}

void ApiWatch::State::OnPart(std::string_view part) {
  const auto keep = shared_from_this();
  // Not an error: the server does not promise bookmarks. But it is also silent if it has not
  // reached our version, as after etcd was restored from a backup. Only a list tells that.
  timer = server->loop.After(longest_silence, [this] {
    if (!heard) listed = false;
    Connect();
  });
  if (part.empty()) return Tell("");
  // An event can end the connection, and its receiver can end the watch.
  const auto from = connection;
  while (connection == from) {
    const std::size_t end = part.find('\n');
    line += part.substr(0, end);
    if (line.size() > ApiConnection::kLongestPart) {
      return OnRefused(0, server->access.address() + " sent an event that is too long");
    }
    if (end == std::string_view::npos) return;
    part.remove_prefix(end + 1);
    OnEvent(std::exchange(line, {}));
  }
}

void ApiWatch::State::OnEvent(const std::string& text) {
  const auto event = doc::ParseJson(text);
  const doc::Value* object = event.ok() ? event->Find("object") : nullptr;
  if (object == nullptr) {
    return OnRefused(0, server->access.address() + " sent something that is not an event");
  }
  const std::string type = event->TextAt("type");
  if (type == "ERROR") {
    return OnRefused(object->At("code").AsInt().value_or(0), object->TextAt("message"));
  }
  // An object that cannot be read must not look like one without labels.
  std::string next = object->At("metadata").TextAt("resourceVersion");
  if (next.empty())
    return OnRefused(0, server->access.address() + " sent an event without a version");
  version = std::move(next);
  heard = true;
  if (server->clock.Now() - begun >= kShortestWatch) {
    forgotten = false;
    backoff.Reset();
  }
  if (type == "ADDED" || type == "MODIFIED") changed(Change::kSet, *object);
  if (type == "DELETED") changed(Change::kDeleted, *object);
}

void ApiWatch::State::OnEnd(const ApiResponse& end) {
  const auto keep = shared_from_this();
  if (end.status == 0) return Retry(end.error);
  if (!end.ok()) return OnRefused(end.status, end.error);
  if (server->clock.Now() - begun < kShortestWatch) {
    if (heard) return Retry("");
    return OnRefused(0, server->access.address() + " ends the watch at once");
  }
  backoff.Reset();
  Connect();
}

// Begins with a list again: the server may have forgotten our version, or may never have had it.
void ApiWatch::State::OnRefused(std::int64_t status, const std::string& error) {
  if (status == 429) return Retry(error);  // a list would only add to its load
  listed = false;
  // Report an expired version (410) only if it happens again at once.
  if (status == 410 && !std::exchange(forgotten, true)) return Connect();
  Retry(status == 410 && heard ? "" : error);
}

void ApiWatch::State::Retry(const std::string& error) {
  connection.reset();
  timer = server->loop.After(
      std::max(backoff.Next(), Duration(server->busy_until - server->clock.Now())),
      [this] { Connect(); });
  Tell(error);
}

void ApiWatch::State::Tell(const std::string& error) {
  if (std::exchange(last_error, error) != error) trouble(error);
}

ApiWatch::ApiWatch(ApiClient& client, std::string path, Changed changed, Trouble trouble,
                   Duration longest_silence, Read read)
    : state_(std::make_shared<State>(client.server_, std::move(path), std::move(changed),
                                     std::move(trouble), longest_silence)) {
  state_->metadata_only = read == Read::kMetadata;
  state_->Connect();
}

void ApiWatch::AfterEachList(std::function<void()> listed) {
  state_->after_list = std::move(listed);
}

bool ApiWatch::forbidden() const { return state_->forbidden; }

ApiWatch::~ApiWatch() { state_->connection.reset(); }

}  // namespace ndp::kube
