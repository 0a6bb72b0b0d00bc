#include "maintenance/mig_placement.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <bit>
#include <cstdlib>
#include <map>
#include <random>

#include "testing/mig_gpus.h"

namespace ndp::maintenance {
namespace {

// All states of a GPU. A state has a bit for each pair of profile and placement.
struct BruteForce {
  using State = unsigned;
  using Layout = std::vector<unsigned>;  // a count for each profile

  explicit BruteForce(std::vector<nvml::GpuInstanceProfile> all) : profiles(std::move(all)) {
    for (std::size_t p = 0; p < profiles.size(); ++p) {
      for (const nvml::MigPlacement place : profiles[p].placements) {
        pieces.push_back(
            {static_cast<unsigned>(pieces.size()), profiles[p].id, place, {profiles[p].slices}});
        kinds.push_back(p);
      }
    }
    Extend(0, 0, 0, 0, Layout(profiles.size()));
  }

  // On these GPUs, instances fit if they share neither memory nor the one OFA engine.
  void Extend(State state, std::size_t from, unsigned memory, unsigned ofa, const Layout& layout) {
    states.insert(state);
    by_layout[layout].push_back(state);
    for (std::size_t i = from; i < pieces.size(); ++i) {
      const unsigned needs = ((1U << pieces[i].placement.size) - 1) << pieces[i].placement.start;
      const unsigned engines = ofa + profiles[kinds[i]].ofa_engines;
      if ((memory & needs) != 0 || engines > 1) continue;
      Layout more = layout;
      ++more[kinds[i]];
      Extend(state | 1U << i, i + 1, memory | needs, engines, more);
    }
  }

  State StateOf(const GpuInstances& instances) const {
    State state = 0;
    for (const nvml::GpuInstance& each : instances) {
      for (const nvml::GpuInstance& piece : pieces) {
        if (piece.profile_id == each.profile_id && piece.placement == each.placement)
          state |= 1U << piece.id;
      }
    }
    return state;
  }

  GpuInstances Unplaced(const Layout& layout) const {
    GpuInstances wanted;
    for (std::size_t p = 0; p < profiles.size(); ++p) {
      wanted.insert(wanted.end(), layout[p], {0, profiles[p].id, {}, {profiles[p].slices}});
    }
    return wanted;
  }

  void Check(State present, State held, const Layout& layout) const {
    nvml::MigSetup setup{profiles};
    std::set<unsigned> ids;
    for (const nvml::GpuInstance& piece : pieces) {
      if ((present >> piece.id & 1U) != 0) setup.instances.push_back(piece);
      if ((held >> piece.id & 1U) != 0) ids.insert(piece.id);
    }
    const auto plan = PlaceInstances(setup, Unplaced(layout), ids);
    ASSERT_TRUE(plan);
    const State goal = StateOf(plan->keep) | StateOf(plan->create) | StateOf(plan->create_later);
    const auto kept = [&](State state) {
      return 8 * std::popcount(state & held) + std::popcount(state & present);
    };
    ASSERT_EQ(std::ranges::count(by_layout.at(layout), goal), 1);
    ASSERT_EQ(kept(goal), kept(std::ranges::max(by_layout.at(layout), {}, kept)));
    ASSERT_EQ(StateOf(plan->keep), present & goal);
    ASSERT_EQ(StateOf(plan->destroy), present & ~goal & ~held);
    ASSERT_EQ(StateOf(plan->destroy_later), held & ~goal);
    const State meanwhile = (present & goal) | held | StateOf(plan->create);
    ASSERT_TRUE(states.contains(meanwhile));
    for (const nvml::GpuInstance& later : plan->create_later) {
      ASSERT_FALSE(states.contains(meanwhile | StateOf({later}))) << "it need not wait";
    }
  }

  std::vector<nvml::GpuInstanceProfile> profiles;
  GpuInstances pieces;
  std::vector<std::size_t> kinds;  // the profile of each piece
  std::set<State> states;
  std::map<Layout, std::vector<State>> by_layout;
};

// The present layout has random places. With NDP_ALL_PLACEMENTS=1 it has all, one after the other.
TEST(MigPlacementTest, AgreesWithBruteForceOnEveryPairOfLayouts) {
  const bool all = std::getenv("NDP_ALL_PLACEMENTS") != nullptr;
  std::mt19937 random(1);
  for (const BruteForce& gpu : {BruteForce(A100Profiles()), BruteForce(A30Profiles())}) {
    ASSERT_GT(gpu.by_layout.size(), 10U);
    for (const auto& [present, states] : gpu.by_layout) {
      for (const auto& wanted : gpu.by_layout) {
        for (const unsigned state : all ? states : std::vector{states[random() % states.size()]}) {
          const unsigned held = state & static_cast<unsigned>(random());
          gpu.Check(state, held, wanted.first);
          ASSERT_FALSE(HasFailure())
              << state << " " << held << ::testing::PrintToString(wanted.first);
        }
      }
    }
  }
}

TEST(MigPlacementTest, FillsAnEmptyInstanceOnlyIfItIsWanted) {
  const nvml::MigSetup setup{A100Profiles(), {{2, 9, {4, 4}, {}}}};
  const auto same = PlaceInstances(setup, {{0, 9, {}, {3}}});
  ASSERT_TRUE(same);
  EXPECT_EQ(same->create, (GpuInstances{{0, 9, {4, 4}, {3}}}));
  EXPECT_TRUE(same->destroy.empty());
  const auto other = PlaceInstances(setup, {{0, 0, {}, {7}}});
  ASSERT_TRUE(other);
  EXPECT_EQ(other->destroy, setup.instances);
}

TEST(MigPlacementTest, RefusesWhatBruteForceCannotPlace) {
  for (const BruteForce& gpu : {BruteForce(A100Profiles()), BruteForce(A30Profiles())}) {
    for (const auto& fits : gpu.by_layout) {
      for (std::size_t p = 0; p < gpu.profiles.size(); ++p) {
        BruteForce::Layout more = fits.first;
        ++more[p];
        EXPECT_EQ(PlaceInstances({gpu.profiles}, gpu.Unplaced(more)).has_value(),
                  gpu.by_layout.contains(more))
            << ::testing::PrintToString(more);
      }
    }
  }
}

}  // namespace
}  // namespace ndp::maintenance
