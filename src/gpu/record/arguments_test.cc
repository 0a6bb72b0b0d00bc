#include "record/arguments.h"

#include <gmock/gmock.h>

#include <cstring>

namespace ndp::record {
namespace {

namespace abi = nvml::abi;
using testing::ElementsAre;

template <typename... Params>
Arguments ArgumentsOf(Params... params) {
  static constexpr auto kSignature = nvml::SignatureOf<Params...>();
  return Arguments(kSignature, {nvml::ToWord(params)...});
}

std::uint32_t Seven(std::uintptr_t /*handle*/, std::string_view /*place*/) { return 7; }

TEST(Arguments, AListIsRecordedAndFilledWithItsLength) {
  std::array<abi::Placement, 3> list{};
  unsigned count = list.size();
  const Arguments call = ArgumentsOf(abi::Device(), 19U, list.data(), &count);
  EXPECT_THAT(call.Inputs(Seven), ElementsAre("#00000007", "19", "", ""));
  list = {{{0, 4}, {4, 4}, {9, 9}}};
  count = 2;
  const Texts out = call.Outputs(true, Seven);
  EXPECT_THAT(out, ElementsAre("", "", "0000000004000000 0400000004000000", "2"));
  EXPECT_THAT(call.Outputs(false, Seven), ElementsAre("", "", "", "2"));

  list = {};
  count = list.size();
  call.Fill(out);
  EXPECT_EQ(count, 2U);
  EXPECT_EQ(list[1].start, 4U);
  EXPECT_EQ(list[2].start, 0U);
}

TEST(Arguments, FillStaysWithinTheRoomOfTheCaller) {
  const std::string item(64, 'f');
  std::array<abi::Placement, 2> list{};
  unsigned count = 1;
  ArgumentsOf(&count, list.data()).Fill(Texts{"99", item + " " + item, "extra"});
  EXPECT_EQ(count, 1U);
  EXPECT_EQ(list[0].size, 0xffffffffU);
  EXPECT_EQ(list[1].start, 0U);

  std::string text = "......";
  ArgumentsOf(text.data(), 4U).Fill(Texts{"too long", "1"});
  EXPECT_EQ(text, std::string("too\0..", 6));
}

TEST(Arguments, PaddingIsNotPartOfTheQuestion) {
  abi::MemoryV2 memory{};
  std::memset(&memory, 0xee, sizeof memory);
  memory.version = abi::kMemoryV2;
  EXPECT_THAT(ArgumentsOf(&memory).Inputs(Seven), ElementsAre("28000002"));
}

TEST(Arguments, AStructHasTheNameOfAHandleAndTheDashesOfAUuid) {
  abi::EventData event{.device = reinterpret_cast<abi::Device>(&event)};
  EXPECT_TRUE(ArgumentsOf(&event).Outputs(true, Seven)[0].starts_with("0700000000000000"));

  abi::FabricInfoV2 fabric{.cluster_uuid = {1, 2, 3, 4, 5, 6, 7, 8, 9}}, copy{};
  const Texts out = ArgumentsOf(&fabric).Outputs(true, Seven);
  EXPECT_THAT(out[0], testing::HasSubstr("01020304-0506-0708-0900-000000000000"));
  ArgumentsOf(&copy).Fill(out);
  EXPECT_THAT(copy.cluster_uuid, testing::ElementsAreArray(fabric.cluster_uuid));
}

TEST(Arguments, MetricsOfGpmBelongToTheGpuThatWasSampledLast) {
  abi::GpmMetrics request{.version = abi::kGpmMetricsV1};
  const Arguments call = ArgumentsOf(&request);
  EXPECT_THAT(WithSampledGpu("nvmlGpmSampleGet", {"#1", "#9"}), ElementsAre("#1", "#9"));
  WithSampledGpu("nvmlGpmSampleGet", {"#2", "#9"});
  EXPECT_THAT(WithSampledGpu("nvmlGpmMetricsGet", call.Inputs(Seven)),
              ElementsAre("01000000", "#2"));

  request.metrics[abi::kGpmMetricsAsked - 1].value = 0.65;
  const Texts out = call.Outputs(true, Seven);
  EXPECT_LT(out[0].size(), 2000U);
  request = {};
  call.Fill(out);
  EXPECT_EQ(request.metrics[abi::kGpmMetricsAsked - 1].value, 0.65);
}

}  // namespace
}  // namespace ndp::record
