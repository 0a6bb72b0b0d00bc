// One protocol by which the kubelet gets devices. The rest of the program knows the kubelet only
// through this. Loop thread only.
//
// Each update calls ReadHolders, Check and Offer, in this order. If something changes at the
// kubelet, the front end asks for an update.
#pragma once

#include <functional>
#include <map>
#include <optional>
#include <set>
#include <span>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/result.h"
#include "cdi/cdi_files.h"
#include "cdi/driver_access.h"
#include "ledger/ledger.h"
#include "report/api_change.h"
#include "report/node_report.h"
#include "resources/inputs.h"
#include "resources/pod_devices.h"

namespace ndp::frontend {

// Which pods hold devices. It points into the front end, so do not keep it.
struct Holders {
  const resources::PodDevices& devices;
  bool known = false;  // otherwise `devices` may lack some
  // Both come some seconds after a new pod.
  const ledger::PodNames& names;
  const std::map<std::string, std::string>& containers;  // by the UUID of their device
  std::span<const ledger::ClaimedDevice> claims;         // Check may change them
};

class FrontEnd {
 public:
  FrontEnd() = default;
  FrontEnd(const FrontEnd&) = delete;
  FrontEnd& operator=(const FrontEnd&) = delete;
  virtual ~FrontEnd() = default;

  virtual void Start() = 0;
  // Leaves the kubelet without telling it that devices are gone.
  virtual void Stop() = 0;

  virtual Holders ReadHolders() = 0;
  // As they were last read.
  virtual Holders holders() const = 0;

  // Reports the front end's conditions, for the ledger. `names`: null while CDI files are missing.
  virtual void Check(const resources::Inputs& in, const cdi::Names* names,
                     const cdi::DriverAccess& access) = 0;
  // Tells the kubelet which devices it may hand out, if that has changed. `awaits_pods`: the caller
  // waits until pods end, so the holders must be kept up to date. The front end may use `ledger`
  // and `in.conditions` until the next Check.
  virtual void Offer(const resources::Inputs& in, const ledger::Ledger& ledger,
                     const cdi::Names& names, const cdi::DriverAccess& access,
                     bool awaits_pods) = 0;
  // Whether any resource is offered now.
  virtual bool offers() const = 0;
  // Whether the node has chosen Dynamic Resource Allocation.
  virtual bool uses_dra() const { return false; }
  // Not set unless the GPU is offered by memory.
  virtual std::optional<report::MemoryShares> MemorySharesOf(const std::string& /*uuid*/) const {
    return std::nullopt;
  }
  // Without the names of the resources.
  virtual report::ApiChange DescribeApi() const { return {}; }

  // From when on no pod can get one of these GPUs or MIG devices without being among the holders.
  // They are blocked since `blocked`. Not set until the kubelet knows that.
  virtual std::optional<MonoTime> WithheldFrom(const std::set<std::string>& uuids,
                                               MonoTime blocked) const = 0;

  // Whether the kubelet has all resources, or why not.
  virtual Status Ready() const = 0;
  // Calls back when all threads that answer the kubelet have shown that they run.
  virtual void Ping(const std::function<void()>& done) = 0;

  // For people: what is offered.
  virtual std::vector<report::ResourceReport> Report(bool with_ids) const = 0;
  // What a pod would get that requests `count` devices now. An empty `resource` means the usual
  // one.
  virtual Result<report::Preview> Preview(const std::string& resource, int count) const = 0;
};

}  // namespace ndp::frontend
