// The loaded libnvidia-ml and its functions. Thread-safe. Every caller holds a reference, so it is
// never closed during a call.
#pragma once

#include <array>
#include <filesystem>
#include <memory>
#include <string>

#include "base/result.h"
#include "nvml/abi.h"
#include "nvml/driver.h"

namespace ndp::nvml {

// If the library does not have the function, a call fails with kFunctionNotFound.
template <typename... Args>
struct Function {
  const char* name = "";
  int (*address)(Args...) = nullptr;
};

class Library {
 public:
  static Result<std::shared_ptr<const Library>> Load(const std::filesystem::path& file);
  ~Library();
  Library(const Library&) = delete;
  Library& operator=(const Library&) = delete;

  const std::filesystem::path& file() const { return file_; }
  std::string ErrorText(int status) const;

  template <typename... Params, typename... Args>
  Reply<> Call(const Function<Params...>& function, Args... args) const {
    if (function.address == nullptr) {
      return std::unexpected(Failure{kFunctionNotFound, function.name, "function not found"});
    }
    const int status = function.address(args...);
    if (status == kSuccess) return {};
    return std::unexpected(Failure{status, function.name, ErrorText(status)});
  }

  // For a function whose last parameters are a buffer and its size.
  template <typename... Params, typename... Args>
  Reply<std::string> CallForText(const Function<Params...>& function, Args... args) const {
    constexpr unsigned kSize = 96;
    std::array<char, kSize + 1> buffer{};  // in case the driver does not terminate the text
    NDP_TRY(Call(function, args..., buffer.data(), kSize));
    return buffer.data();
  }

  Function<> init;
  Function<unsigned> init_with_flags;
  Function<> shutdown;
  Function<char*, unsigned> system_driver_version;
  Function<char*, unsigned> system_nvml_version;
  Function<int*> system_cuda_version;
  Function<unsigned*> device_count;
  Function<unsigned, abi::Device*> device_by_index;
  Function<const char*, abi::Device*> device_by_pci;
  Function<abi::Device, char*, unsigned> device_name;
  Function<abi::Device, char*, unsigned> device_uuid;
  Function<abi::Device, unsigned*> device_index;
  Function<abi::Device, unsigned*> device_minor;
  Function<abi::Device, abi::PciInfo*> device_pci;
  Function<abi::Device, abi::Memory*> device_memory;
  Function<abi::Device, int*, int*> device_compute_capability;
  Function<abi::Device, unsigned*> device_brand;
  Function<abi::Device, unsigned*> device_architecture;
  Function<abi::Device, abi::AddressingMode*> device_addressing_mode;
  Function<abi::Device, int*> device_compute_mode;
  Function<abi::Device, int> set_compute_mode;
  Function<abi::Device, unsigned*, unsigned*> device_mig_mode;
  Function<abi::Device, unsigned*> device_max_mig;
  Function<abi::Device, unsigned, abi::Device*> device_mig_by_index;
  Function<abi::Device, unsigned*> mig_gpu_instance_id;
  Function<abi::Device, unsigned*> mig_compute_instance_id;
  Function<abi::Device, abi::Attributes*> mig_attributes;
  Function<abi::Device, unsigned, abi::GpuInstanceProfileInfo*> gpu_instance_profile_info;
  Function<abi::Device, unsigned, abi::GpuInstance*> gpu_instance_by_id;
  Function<abi::GpuInstance, abi::GpuInstanceInfo*> gpu_instance_info;
  Function<abi::Device, unsigned, int*> set_mig_mode;
  Function<abi::Device, unsigned, abi::Placement*, unsigned*> gpu_instance_placements;
  Function<abi::Device, unsigned, abi::GpuInstance*, unsigned*> gpu_instances;
  Function<abi::Device, unsigned, const abi::Placement*, abi::GpuInstance*> create_gpu_instance;
  Function<abi::GpuInstance> destroy_gpu_instance;
  Function<abi::GpuInstance, unsigned, abi::ComputeInstance*, unsigned*> compute_instances;
  Function<abi::GpuInstance, unsigned, abi::ComputeInstance*> create_compute_instance;
  Function<abi::ComputeInstance> destroy_compute_instance;
  Function<abi::GpuInstance, unsigned, unsigned, abi::ComputeInstanceProfileInfo*>
      compute_instance_profile_info;
  Function<abi::Device, abi::Device, int*> common_ancestor;
  Function<abi::Device, unsigned, int*> nvlink_state;
  Function<abi::Device, unsigned, abi::PciInfo*> nvlink_remote_pci;
  Function<abi::Device, unsigned, int*> nvlink_remote_type;
  Function<abi::EventSet*> event_set_create;
  Function<abi::EventSet> event_set_free;
  Function<abi::Device, std::uint64_t*> supported_event_types;
  Function<abi::Device, std::uint64_t, abi::EventSet> register_events;
  Function<abi::EventSet, abi::EventData*, unsigned> event_set_wait;
  Function<abi::Device, unsigned*, unsigned*, unsigned*, unsigned*> remapped_rows;
  Function<abi::Device, int*> retired_pages_pending;
  Function<abi::Device, int, int, std::uint64_t*> total_ecc_errors;
  Function<abi::Device, unsigned*> pcie_replay_counter;
  Function<abi::Device, std::uint64_t*> total_energy;
  Function<abi::Device, abi::Utilization*> utilization;
  Function<abi::Device, abi::MemoryV2*> device_memory_v2;
  Function<abi::Device, unsigned*> power_usage;
  Function<abi::Device, std::uint64_t*> clock_reasons;
  Function<abi::Device, abi::UnrepairableMemory*> unrepairable_memory;
  Function<abi::Device, int, unsigned*> temperature;
  Function<abi::Device, int, unsigned*> temperature_threshold;
  Function<abi::Device, int, abi::FieldValue*> field_values;
  Function<abi::Device, abi::FabricInfo*> fabric_info;
  Function<abi::Device, abi::FabricInfoV2*> fabric_info_v;

 private:
  explicit Library(std::filesystem::path file) : file_(std::move(file)) {}
  void Resolve();

  std::filesystem::path file_;
  void* handle_ = nullptr;
  const char* (*error_string_)(int) = nullptr;
};

// The real file of libnvidia-ml.so.1 below the root, or else the plain name, for the search of our
// own loader.
std::filesystem::path FindLibrary(const std::filesystem::path& driver_root);

}  // namespace ndp::nvml
