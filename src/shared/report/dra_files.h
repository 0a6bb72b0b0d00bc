// The files in --agent-dir through which the plugin and the agent serve Dynamic Resource
// Allocation. Each pod has a directory of its own, so each file has one writer. It replaces the
// file by renaming, and the other side watches it. Pure, any thread.
#pragma once

#include <cstddef>
#include <map>
#include <string>
#include <string_view>
#include <vector>

#include "base/result.h"
#include "doc/value.h"

namespace ndp::report {

inline constexpr char kDraDriver[] = "gpu.nvidia.com";
// The label of a node that wins over the setting `api`.
inline constexpr char kApiLabel[] = "nvidia.com/ndp.api";

// Readers refuse a larger file.
inline constexpr std::size_t kMaxDraFileSize = std::size_t{2} << 20;

// From the plugin: the devices that the node's ResourceSlices are to have. While there is no such
// file, the agent leaves the slices as they are.
struct DraSlices {
  static constexpr char kFile[] = "dra-slices.json";

  bool wanted = false;  // if not, the agent deletes ndp's slices
  // As in resource.k8s.io/v1, in the order in which the scheduler is to try them.
  std::vector<doc::Value> devices;

  bool operator==(const DraSlices&) const = default;
};

// From the agent. With --dra it is written once the agent knows all of it. Without, it is written
// only if the node has or had the label. It stays valid while the API server is away.
struct DraCluster {
  static constexpr char kFile[] = "dra-cluster.json";

  std::string node_name;  // also the name of the pool
  std::string api;        // the value of kApiLabel, unchecked
  bool usable = false;
  std::string problem;                    // why it is not usable
  std::string kubelet_version;            // "v1.36.2-gke.100"
  std::string server_version;             // the same form
  std::string container_runtime_version;  // "containerd://2.1.4"
  bool drops_taints = false;              // known after the first taint was sent
  bool drops_shares = false;              // it lacks consumable capacity
  std::string published;                  // DigestOf what the API server has; empty if unknown
  std::string publish_problem;

  bool operator==(const DraCluster&) const = default;
};

struct DraQuestion {
  std::string request;  // never used twice
  std::string claim_namespace;
  std::string name;
  std::string uid;

  bool operator==(const DraQuestion&) const = default;
};

// From the plugin: all open questions. It removes those that are answered or given up.
struct DraAsked {
  static constexpr char kFile[] = "dra-asked.json";

  std::vector<DraQuestion> claims;

  bool operator==(const DraAsked&) const = default;
};

// Of a request. The allocation has a copy.
struct DraToleration {
  std::string key;      // empty: any
  bool exists = false;  // any value
  std::string value;
  std::string effect;  // empty: any

  bool operator==(const DraToleration&) const = default;
};

// Of status.allocation.devices.results.
struct DraResult {
  std::string request;  // the name in the claim; "a/b" for a subrequest
  std::string pool;
  std::string device;
  bool admin_access = false;
  std::string share_id;
  std::map<std::string, std::string> consumed_capacity;
  std::vector<DraToleration> tolerations;

  bool operator==(const DraResult&) const = default;
};

// Of status.allocation.devices.config.
struct DraConfig {
  std::string source;                 // "FromClass" or "FromClaim"
  std::vector<std::string> requests;  // empty: all
  doc::Value parameters;

  bool operator==(const DraConfig&) const = default;
};

// Of status.reservedFor. It is in the namespace of the claim.
struct DraPod {
  std::string name;
  std::string uid;

  bool operator==(const DraPod&) const = default;
};

// It is deleted or not allocated.
inline constexpr char kClaimGone[] = "gone";
// It is deleted, and another one has its name.
inline constexpr char kClaimReplaced[] = "replaced";

// Results and configurations are only those of kDraDriver.
struct DraAnswer {
  std::string request;  // of the question
  std::string uid;      // of the claim
  std::string error;    // if set, the lists are empty
  std::vector<DraResult> results;
  std::vector<DraConfig> configs;
  std::vector<DraPod> pods;
  // With an error, if the API server has said so: kClaimGone or kClaimReplaced. Any other error
  // tells nothing about the claim.
  std::string absent;

  bool operator==(const DraAnswer&) const = default;
};

// From the agent: the answers to those open questions that it could answer so far.
struct DraAnswers {
  static constexpr char kFile[] = "dra-answers.json";

  std::vector<DraAnswer> answers;

  bool operator==(const DraAnswers&) const = default;
};

// The content of File::kFile, for the four structs that have one.
template <typename File>
std::string DraFileText(const File& file);

// Fails if the text is too large, is not JSON or has another version. An answer with a value of
// the wrong kind gets an `error`, and spoils no other. In the other files such a value is an error.
template <typename File>
Result<File> ParseDraFile(std::string_view text);

// A short text that differs if the content does.
std::string DigestOf(const DraSlices& slices);

// Whether a version such as "v1.36.2-gke.100" is 1.`minor` or later. False if it cannot be read.
bool IsKubernetesAtLeast(std::string_view version, int minor);

}  // namespace ndp::report
