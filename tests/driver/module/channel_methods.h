// What a program writes to a channel, as in NVIDIA's published headers of the channel, copy and
// compute classes. A ring points to segments, and a segment has headers and the values of methods.
#pragma once

#include <atomic>
#include <cstdint>

namespace standin {

struct ChannelControl {
  uint32_t unused[34];
  std::atomic<uint32_t> next_to_read, next_to_write;  // entries of the ring
};

union RingEntry {
  static constexpr int kAddressBits = 40;
  static constexpr uint32_t kSetUpperAddress = 4;
  struct {
    uint64_t : 2, word_address : 38, : 2, words : 21;
  } segment;
  struct {  // if the segment has no words
    uint64_t : 8, upper_address : 17, : 7, operation : 8;
  } control;
};

struct MethodHeader {
  // kImmediate has its value in `count`. Other kinds than these repeat one method.
  enum : uint32_t { kIncrementing = 1, kImmediate = 4, kIncrementingOnce = 5 };
  uint32_t word_address : 12, : 1, subchannel : 3, count : 13, kind : 3;
};

// Guess: libcuda always binds the copier to this subchannel.
constexpr uint32_t kCopierSubchannel = 4;

enum class Method : uint32_t {
  // The channel itself, on any subchannel
  kSemaphoreLow = 0x5c,
  kSemaphoreHigh = 0x60,
  kPayloadLow = 0x64,
  kPayloadHigh = 0x68,
  kRunSemaphore = 0x6c,
  kFirstOfEngines = 0x100,
  // The copier
  kCopySemaphoreHigh = 0x240,
  kCopySemaphoreLow = 0x244,
  kCopyPayloadLow = 0x248,
  kCopyPayloadHigh = 0x24c,
  kRunCopy = 0x300,
  kSourceHigh = 0x400,
  kSourceLow = 0x404,
  kTargetHigh = 0x408,
  kTargetLow = 0x40c,
  kCopyBytes = 0x418,
  // The compute engine
  kReportPayloadLow = 0x158,
  kReportPayloadHigh = 0x15c,
  kReportLow = 0x160,
  kReportHigh = 0x164,
  kRunReport = 0x168,
  kInlineTargetHigh = 0x188,
  kInlineTargetLow = 0x18c,
  kBeginInline = 0x1b0,
  kInlineData = 0x1b4,
  kLaunchKernel = 0x2b4,
  kShortReportHigh = 0x1b00,
  kShortReportLow = 0x1b04,
  kShortReportPayload = 0x1b08,
  kRunShortReport = 0x1b0c,
};

struct SemaphoreFlags {
  enum : uint32_t { kRelease = 1, kAwaitAtLeast = 2, kAwaitAtLeastCircular = 3 };
  uint32_t operation : 3, : 21, wide : 1;
};

struct CopyFlags {
  uint32_t transfer : 2, : 1, semaphore : 2, : 4, several_lines : 1, remap : 1, : 16, wide : 1;
};

struct ReportFlags {
  enum : uint32_t { kRelease = 0 };
  uint32_t operation : 2, : 10, wide : 1;
};

// Version 4 of the description of a kernel's launch (QMD).
struct KernelLaunch {
  static constexpr int kAddressShift = 8;
  uint32_t unused[20];
  uint64_t semaphore : 57;
  uint32_t payload;
};

}  // namespace standin
