// The device plugin and DRA as one front end. Only one of them offers devices, but the holders of
// both count. Loop thread only.
#pragma once

#include <functional>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "deviceplugin/device_plugin.h"
#include "draplugin/dra_plugin.h"
#include "frontend/front_end.h"

namespace ndp::app {

class FrontEnds final : public frontend::FrontEnd {
 public:
  // `settings` and `instances` must always be those of the present update.
  FrontEnds(const os::PartContext& context, const config::Settings& settings,
            const instances::Instances& instances)
      : device_plugin_(context, settings, instances),
        dra_(context, settings, instances, device_plugin_) {}

  void Start() override;
  void Stop() override;
  frontend::Holders ReadHolders() override;
  frontend::Holders holders() const override;
  void Check(const resources::Inputs& in, const cdi::Names* names,
             const cdi::DriverAccess& access) override;
  void Offer(const resources::Inputs& in, const ledger::Ledger& ledger, const cdi::Names& names,
             const cdi::DriverAccess& access, bool awaits_pods) override;
  bool offers() const override { return device_plugin_.offers() || dra_.offers(); }
  bool uses_dra() const override { return dra_.uses_dra(); }
  std::optional<report::MemoryShares> MemorySharesOf(const std::string& uuid) const override {
    return dra_.MemorySharesOf(uuid);
  }
  report::ApiChange DescribeApi() const override { return dra_.DescribeApi(); }
  std::optional<MonoTime> WithheldFrom(const std::set<std::string>& uuids,
                                       MonoTime blocked) const override;
  Status Ready() const override;
  void Ping(const std::function<void()>& done) override;
  std::vector<report::ResourceReport> Report(bool with_ids) const override;
  Result<report::Preview> Preview(const std::string& resource, int count) const override;

 private:
  resources::Inputs ForDevicePlugin(const resources::Inputs& in);

  deviceplugin::DevicePlugin device_plugin_;
  draplugin::DraPlugin dra_;
  resources::Resources only_names_;  // of the last ForDevicePlugin
  mutable ledger::PodNames names_;   // of both; only used while there are claims
};

}  // namespace ndp::app
