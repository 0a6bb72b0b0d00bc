// `ndp forget`. It changes the file that all instances watch, so it works with and without them.
#include <fmt/format.h>

#include <chrono>
#include <filesystem>

#include "base/ids.h"
#include "base/one_line.h"
#include "base/text.h"
#include "cli/command.h"
#include "config/settings.h"
#include "dra/state.h"
#include "holders/claim_files.h"
#include "holders/node_holders.h"
#include "store/file.h"

namespace ndp::cli {
namespace {

// `ndp health forget` takes a GPU. Empty if `word` cannot name one.
std::string HintForGpu(const std::string& word) {
  const auto index = ParseGpuIndex(word);
  if (!index && word != "all" && !word.starts_with("GPU-") && !NormalizePciBusId(word)) return "";
  return fmt::format(". To delete a GPU's fault history, run `ndp health forget {}`",
                     index ? fmt::to_string(*index) : OneLine(word));
}

Result<holders::StoredClaim> FindClaim(const std::filesystem::path& plugins,
                                       const std::string& wanted) {
  NDP_TRY(const auto all, holders::ReadClaims(plugins).Context("read the stored claims"));
  std::vector<holders::StoredClaim> found;
  std::string names;
  for (const holders::StoredClaim& each : all) {
    if (each.claim.uid == wanted || each.claim.Text() == wanted) found.push_back(each);
    names += (names.empty() ? "" : ", ") + OneLine(each.claim.Text());
  }
  if (names.empty()) return Error(Code::kNotFound, "this node has no claims" + HintForGpu(wanted));
  if (found.size() == 1) return found.front();
  if (!found.empty()) {
    return Error(Code::kInvalidArgument,
                 fmt::format("several claims have had the name {}; give the UID", OneLine(wanted)));
  }
  return Error(Code::kNotFound, fmt::format("this node has no claim {}; it has {}{}",
                                            OneLine(wanted), names, HintForGpu(wanted)));
}

Status CheckEnded(const holders::StoredClaim& stored) {
  if (stored.evidence == holders::Evidence::kEnded) return {};
  const std::string claim = OneLine(stored.claim.Text());
  if (stored.evidence == holders::Evidence::kUsed) {
    return Error(
        Code::kUnavailable,
        fmt::format("the kubelet still has the claim {}: delete its pods, or use --force", claim));
  }
  std::string pods;
  for (const report::DraPod& pod : stored.claim.pods) {
    pods += (pods.empty() ? "; its pods were " : ", ") + OneLine(pod.name);
  }
  return Error(Code::kUnavailable,
               fmt::format("it is not known whether the claim {} is still in use{}. If no "
                           "container uses it any more, use --force",
                           claim, pods));
}

Status ForgetClaim(const std::filesystem::path& plugins, const std::string& cdi_directory,
                   const std::string& uid) {
  const store::File file(store::Id::kClaims, {.plugins = plugins});
  const auto remove = [&uid](const doc::Value& stored) -> Result<doc::Value> {
    NDP_TRY(dra::State state, dra::StateFromJson(stored));
    state.Remove(uid);
    return dra::ToJson(state);
  };
  NDP_TRY(file.Update(remove, std::chrono::seconds(5)));
  NDP_TRY(file.Sync());
  // Otherwise the next instance would adopt it again.
  return holders::RemoveClaimFile(cdi_directory, uid);
}

}  // namespace

int RunForget(const std::string& name, const std::vector<std::string>& args) {
  Arguments arguments(name,
                      "Frees the GPUs of a ResourceClaim that is no longer in use, but that the "
                      "kubelet has not unprepared. The condition StaleClaim names such a claim.");
  arguments.Examples({{"ndp forget team/train-gpu", "free the GPUs of this claim"}});
  std::string wanted;
  arguments.Required("CLAIM", wanted, "its UID, or NAMESPACE/NAME");
  std::string kubelet_socket;
  AddSocketOption(arguments, kubelet_socket);
  std::string cdi_directory = config::Cdi().spec_dir;
  arguments.OptionOrEnv("--cdi-spec-dir", "CDI_SPEC_DIR", cdi_directory,
                        "directory with the plugin's CDI files");
  bool force = false;
  arguments.Flag("--force", force,
                 "free them even if the kubelet cannot confirm that the claim is unused");
  if (const auto status = arguments.Parse(args)) return *status;
  if (const Status valid = CheckSocketOption(kubelet_socket); !valid.ok()) {
    return Fail(name, valid.error());
  }
  const std::filesystem::path plugins = SocketDirectory(kubelet_socket);
  const auto found = FindClaim(plugins, wanted);
  if (!found.ok()) return Fail(name, found.error());
  if (const Status ended = CheckEnded(*found); !ended.ok() && !force)
    return Fail(name, ended.error());
  if (const Status done = ForgetClaim(plugins, cdi_directory, found->claim.uid); !done.ok()) {
    return Fail(name, done.error());
  }
  fmt::print("the claim {} no longer holds any GPU\n", OneLine(found->claim.Text()));
  return kOk;
}

}  // namespace ndp::cli
