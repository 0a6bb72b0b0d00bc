#include "holders/node_holders.h"

#include <fcntl.h>
#include <sys/stat.h>

#include <algorithm>
#include <cstdint>
#include <future>
#include <optional>
#include <set>
#include <string>
#include <utility>

#include "holders/claim_files.h"
#include "holders/ended_pods.h"
#include "holders/pod_resources_socket.h"
#include "holders/pod_traces.h"
#include "os/file.h"
#include "os/host_fs.h"
#include "rpc/kubelet_client.h"
#include "store/file.h"

namespace ndp::holders {
namespace {

config::Settings SettingsFor(const std::filesystem::path& plugins) {
  config::Settings settings;
  settings.plugin.socket_dir = plugins;
  return settings;
}

template <typename T>
Result<T> Await(const auto& ask) {
  std::promise<Result<T>> answer;
  std::future<Result<T>> future = answer.get_future();
  ask([answer = std::move(answer)](Result<T> said) mutable { answer.set_value(std::move(said)); });
  return future.get();
}

// Not set if the file system does not keep it.
std::optional<std::int64_t> BirthInNanoseconds(const std::filesystem::path& path) {
  struct statx info{};
  if (statx(AT_FDCWD, path.c_str(), 0, STATX_BTIME, &info) != 0 ||
      (info.stx_mask & STATX_BTIME) == 0) {
    return std::nullopt;
  }
  return info.stx_btime.tv_sec * 1'000'000'000 + info.stx_btime.tv_nsec;
}

KubeletView ViewOf(const std::vector<rpc::PodClaims>& pods) {
  KubeletView view;
  for (const rpc::PodClaims& pod : pods) {
    view.pods.insert(pod.name);
    for (const rpc::PodClaims::Use& use : pod.uses) {
      const dra::ClaimName name{use.claim_namespace, use.claim_name};
      ++view.containers[name.Text()];
      if (use.cdi_devices.empty()) view.without_devices.insert(name.Text());
      for (const std::string& device : use.cdi_devices) view.prepared[device] = name;
    }
  }
  return view;
}

// The kubelet removes the volumes of a pod when its containers have ended.
bool HasVolumes(const std::filesystem::path& root, const std::string& pod) {
  const os::HostFs volumes(root / "pods" / pod / "volumes");
  return std::ranges::any_of(volumes.List("/").value_or({}), [&](const std::string& type) {
    return !volumes.List(type).value_or({}).empty();
  });
}

}  // namespace

void ReadKubeletDirectory(const std::filesystem::path& root,
                          const std::filesystem::path& cdi_directory, KubeletView& view) {
  const os::HostFs files(root);
  view.record = files.Read("dra_manager_state", /*limit=*/64 << 20).value_or("");
  if (const auto pods = files.List("pods"); pods.ok()) {
    view.pod_directories.emplace(pods->begin(), pods->end());
    for (const std::string& pod : *pods) {
      if (HasVolumes(root, pod)) view.pods_with_volumes.insert(pod);
    }
  }
  const auto born = BirthInNanoseconds(root / "pods");
  if (!born) return;
  for (const std::string& uid : UidsOfClaimFiles(cdi_directory)) {
    const auto file = os::Identify(ClaimFile(cdi_directory, uid));
    if (file.ok() && file->modified_ns < *born) view.from_before_reset.insert(uid);
  }
}

void AskKubeletAboutClaims(const config::Settings& settings,
                           std::move_only_function<void(Result<KubeletView>)> done) {
  const std::filesystem::path socket = FindPodResourcesSocket(settings);
  rpc::ListPodClaims(
      socket, [root = FindKubeletRoot(settings, socket), cdi_directory = settings.cdi.spec_dir,
               done = std::move(done)](const Result<std::vector<rpc::PodClaims>>& pods) mutable {
        if (!pods.ok()) return done(pods.error());
        KubeletView view = ViewOf(*pods);
        if (root) ReadKubeletDirectory(*root, cdi_directory, view);
        done(std::move(view));
      });
}

Result<resources::PodDevices> ReadPodDevices(const std::filesystem::path& plugins) {
  const auto text = resources::ReadCheckpoint(plugins);
  if (!text.ok() && text.error().code() == Code::kNotFound) return resources::PodDevices();
  if (!text.ok()) return text.error();
  NDP_TRY(const resources::PodDevices written, resources::ParseCheckpoint(*text));
  if (written.ResourceNames().empty()) return written;

  const config::Settings settings = SettingsFor(plugins);
  const auto listed = Await<rpc::PodList>([&settings](auto done) {
    rpc::ListPodDevices(FindPodResourcesSocket(settings), /*try_get=*/false, std::move(done));
  });
  if (!listed.ok()) return written;
  EndedPods pods;
  pods.OnCheckpoint(written);
  pods.OnAnswer(*listed, ReadPodTraces(settings, PodsOf(written)));
  // The answer leaves out a pod that has devices only in init containers.
  std::set<std::string> holders = pods.With(Evidence::kUsed);
  holders.merge(PodsOf(pods.Held().OfPodsIn(listed->devices)));
  return DevicesOf(holders, written);
}

Result<std::vector<StoredClaim>> ReadClaims(const std::filesystem::path& plugins) {
  NDP_TRY(const doc::Value json, store::File(store::Id::kClaims, {.plugins = plugins}).Read());
  std::vector<StoredClaim> claims;
  if (json.is_null()) return claims;
  NDP_TRY(const dra::State state, dra::StateFromJson(json));
  if (state.claims.empty()) return claims;
  const auto view = Await<KubeletView>(
      [&plugins](auto done) { AskKubeletAboutClaims(SettingsFor(plugins), std::move(done)); });
  for (const dra::Claim& claim : state.claims) {
    const ApiWord api = claim.is_adopted() ? ApiWord::kNone : ApiWord::kRefused;
    claims.push_back({claim, Judge(claim, {api, view.ok() ? &*view : nullptr})});
  }
  return claims;
}

}  // namespace ndp::holders
