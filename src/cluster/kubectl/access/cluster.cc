#include "kubectl/access/cluster.h"

#include <fmt/format.h>

#include <algorithm>
#include <cctype>
#include <cstdlib>
#include <deque>
#include <set>
#include <utility>

#include "doc/json.h"
#include "doc/json_filter.h"
#include "doc/yaml.h"

namespace ndp::kubectl {
namespace {

constexpr Duration kServerLimit = std::chrono::minutes(1);
constexpr Duration kQuickLimit = std::chrono::seconds(5);
// kubectl logs in during the first request, and that may wait for a person.
constexpr Duration kLoginLimit = std::chrono::minutes(5);
constexpr std::size_t kRequestsAtOnce = 20;
// With HTTP/2, kubectl holds each answer in memory until we have read it.
constexpr std::size_t kUncompressedAtOnce = 8;
constexpr int kMostRestarts = 3;

bool HasName(const doc::Value& object) { return !object.At("metadata").TextAt("name").empty(); }

// An empty list can have null for its items.
bool IsListOfObjects(const kube::ApiResponse& page) {
  const doc::Value& items = page.body.At("items");
  if (items.is_null())
    return page.body.Find("items") != nullptr || page.body.TextAt("kind").ends_with("List");
  return items.is_list() && items.items().size() == page.items.size();
}

doc::Value FieldsOfList(std::string_view of_items) {
  auto fields = doc::ParseYaml(fmt::format("{{kind, metadata, items: {}}}", of_items));
  NDP_CHECK(fields.ok());
  return *std::move(fields);
}

}  // namespace

class Cluster::Reading {
 public:
  Reading(Cluster& cluster, const Query& query)
      : cluster_(cluster),
        query_(query),
        fields_(query.each ? FieldsOfList(query.fields) : doc::Value()),
        answers_(query.all_or_none ? 1 : query.paths.size()) {}

  std::vector<kube::ApiResponse> Run() {
    cluster_.progress_.Set(fmt::format("reading {}", query_.what));
    const std::size_t most = cluster_.route_.compressed() ? kRequestsAtOnce : kUncompressedAtOnce;
    std::vector<Worker> workers(std::min(most, query_.paths.size()));
    for (Worker& worker : workers) TakeNext(worker);
    while (done_ < next_) cluster_.route_.RunOnce();
    cluster_.progress_.Clear();
    return std::move(answers_);
  }

 private:
  struct Position {
    std::size_t index = 0;   // of the path
    std::string token = {};  // of the page; empty: the first one
    std::set<std::string> tokens = {};
    int restarts = 0;
    // Hashes of the objects' names. The first `sorted` are from before the last restart.
    std::deque<std::size_t> seen = {};
    std::ptrdiff_t sorted = 0;
  };
  struct Worker {
    int logins = 0;  // when its request was sent
    Position at;
  };

  void TakeNext(Worker& worker) {
    if (next_ == query_.paths.size() || (query_.all_or_none && !answers_[0].ok())) return;
    worker.at = {.index = next_++};
    Ask(worker);
  }

  void Ask(Worker& worker) {
    ApiRoute& route = cluster_.route_;
    const bool logs_in =
        route.through_kubectl() && route.access().login_command && !cluster_.logged_in_;
    RequestLimits limits{.answer = cluster_.limit_.value_or(logs_in ? kLoginLimit : kServerLimit)};
    if (query_.quick) limits = {.answer = std::min(limits.answer, kQuickLimit), .retries = 2};
    worker.logins = cluster_.logins_;
    std::string path = query_.paths[worker.at.index];
    if (!worker.at.token.empty()) path += "&continue=" + UrlEscaped(worker.at.token);
    route.Send(
        {.path = std::move(path), .fields = fields_, .items_as_text = query_.each != nullptr},
        limits, [this, &worker](kube::ApiResponse answer) { OnAnswer(worker, std::move(answer)); });
  }

  // Whether there are newer credentials than those that the server has refused.
  bool LogInAgain(const Worker& worker) {
    if (worker.logins != cluster_.logins_) return true;
    // If the last login has not helped, another one will not.
    if (cluster_.logins_ > 0 && !cluster_.logged_in_) return false;
    if (!cluster_.route_.LogInAgain()) return false;
    ++cluster_.logins_;
    cluster_.logged_in_ = false;
    return true;
  }

  void OnAnswer(Worker& worker, kube::ApiResponse answer) {
    if (answer.status == 401 && LogInAgain(worker)) return Ask(worker);
    if (answer.ok() && worker.logins == cluster_.logins_) cluster_.logged_in_ = true;
    if (query_.each) {
      if (TurnPage(worker.at, answer)) return Ask(worker);
      answer = {.status = answer.status, .error = answer.error};
    }
    kube::ApiResponse& kept = answers_[query_.all_or_none ? 0 : worker.at.index];
    if (kept.ok()) kept = std::move(answer);
    ++done_;
    TakeNext(worker);
  }

  // Returns whether there is another page.
  bool TurnPage(Position& at, kube::ApiResponse& page) {
    // After some minutes the server has forgotten the list. It may say how to go on with newer
    // objects; if not, begin again.
    const bool expired = page.status == 410 && !at.token.empty();
    at.token = page.body.At("metadata").TextAt("continue");
    if (expired) {
      std::ranges::sort(at.seen);
      at.sorted = std::ssize(at.seen);
      at.tokens.clear();
      return ++at.restarts <= kMostRestarts;
    }
    if (!page.ok()) return false;
    if (!IsListOfObjects(page) || !at.tokens.insert(at.token).second || !PassOn(at, page.items)) {
      page.error = fmt::format("{} does not answer with a valid list of {}",
                               cluster_.route_.access().address(), query_.what);
      return false;
    }
    cluster_.progress_.Set(fmt::format("reading {}: {}", query_.what, objects_));
    return !at.token.empty();
  }

  // Returns whether all are objects.
  bool PassOn(Position& at, const std::vector<std::string>& items) {
    // Only tests set it. Its value may name a key that then counts as dropped.
    const char* const check = std::getenv("NDP_TEST_DROPPED_FIELDS");
    for (const std::string& text : items) {
      auto object = doc::ParseJson(text);
      if (!object.ok() || !HasName(*object)) return false;
      const doc::Value& metadata = object->At("metadata");
      const std::size_t hash =
          std::hash<std::string>()(metadata.TextAt("namespace") + "/" + metadata.TextAt("name"));
      if (std::binary_search(at.seen.begin(), at.seen.begin() + at.sorted, hash)) continue;
      at.seen.push_back(hash);
      if (check != nullptr) doc::ForbidDroppedReads(fields_.At("items"), *object, check);
      query_.each(at.index, *object);
      ++objects_;
    }
    return true;
  }

  Cluster& cluster_;
  const Query& query_;
  const doc::Value fields_;
  std::vector<kube::ApiResponse> answers_;
  std::size_t next_ = 0, done_ = 0, objects_ = 0;
};

std::vector<kube::ApiResponse> Cluster::Read(const Query& query) {
  return Reading(*this, query).Run();
}

kube::ApiResponse Cluster::Get(std::string_view what, const std::string& path) {
  kube::ApiResponse answer = std::move(Read({.what = what, .paths = {path}}).front());
  // A 404 of another web server does not mean that the object is missing.
  if (answer.ok() ? !HasName(answer.body)
                  : answer.status == 404 && answer.body.TextAt("kind") != "Status") {
    return {.error = fmt::format("{} does not answer {} as a Kubernetes API server does",
                                 route_.access().address(), path)};
  }
  return answer;
}

kube::ApiResponse Cluster::ForEach(std::string_view what, const std::string& path,
                                   std::string_view fields,
                                   const std::function<void(const doc::Value&)>& each) {
  const auto pass = [&each](std::size_t, const doc::Value& object) { each(object); };
  return Read({.what = what, .paths = {path}, .each = pass, .fields = fields}).front();
}

std::string UrlEscaped(std::string_view text) {
  std::string out;
  for (const char c : text) {
    const auto byte = static_cast<unsigned char>(c);
    const bool plain = std::isalnum(byte) != 0 || c == '-' || c == '.' || c == '_';
    out += plain ? std::string(1, c) : fmt::format("%{:02X}", byte);
  }
  return out;
}

}  // namespace ndp::kubectl
