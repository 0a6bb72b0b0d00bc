// An NVML event set.
#include <map>

#include "nvml/dl_driver.h"

namespace ndp::nvml {
namespace {

class DlEventSource final : public EventSource {
 public:
  DlEventSource(std::shared_ptr<DlDriver> driver, abi::EventSet set)
      : driver_(std::move(driver)), set_(set) {}
  ~DlEventSource() override { (void)lib().Call(lib().event_set_free, set_); }

  Reply<std::uint64_t> Register(const std::string& pci_bus_id, std::uint64_t wanted) override {
    NDP_TRY(GpuQuery gpu, driver_->Find(pci_bus_id));
    std::uint64_t supported = 0;
    NDP_TRY(gpu.Try(lib().supported_event_types, gpu.device, &supported));
    std::uint64_t mask = wanted & supported;
    if (mask == 0) {
      return std::unexpected(Failure{kNotSupported, lib().supported_event_types.name,
                                     "the GPU has none of the wanted event types"});
    }
    auto got = gpu.Try(lib().register_events, gpu.device, mask, set_);
    const bool refused =
        !got && (got.error().unsupported() || got.error().status == kInvalidArgument);
    if (refused && (mask & kEventXid) != 0) {
      // If the driver refuses one type, it registers none.
      mask = kEventXid;
      got = gpu.Try(lib().register_events, gpu.device, mask, set_);
    }
    NDP_TRY(got);
    gpus_[gpu.device] = pci_bus_id;
    return mask;
  }

  Reply<std::optional<Event>> Wait(std::chrono::milliseconds timeout) override {
    abi::EventData data{};
    data.gpu_instance_id = abi::kNoInstance;
    data.compute_instance_id = abi::kNoInstance;
    if (auto got =
            lib().Call(lib().event_set_wait, set_, &data, static_cast<unsigned>(timeout.count()));
        !got) {
      if (got.error().status == kTimeout) return std::optional<Event>();
      return std::unexpected(got.error());
    }
    Event event{.type = data.event_type, .data = data.event_data};
    if (auto at = gpus_.find(data.device); at != gpus_.end()) event.pci_bus_id = at->second;
    if (data.gpu_instance_id != abi::kNoInstance) event.gpu_instance = data.gpu_instance_id;
    if (data.compute_instance_id != abi::kNoInstance)
      event.compute_instance = data.compute_instance_id;
    return std::optional(std::move(event));
  }

 private:
  const Library& lib() const { return driver_->lib(); }

  std::shared_ptr<DlDriver> driver_;
  abi::EventSet set_;
  // Handles stay the same within a session, and this set keeps its session open.
  std::map<abi::Device, std::string> gpus_;
};

}  // namespace

Reply<std::unique_ptr<EventSource>> DlDriver::OpenEvents() {
  abi::EventSet set = nullptr;
  NDP_TRY(lib().Call(lib().event_set_create, &set));
  return std::make_unique<DlEventSource>(shared_from_this(), set);
}

}  // namespace ndp::nvml
