#include "doc/fields.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <array>
#include <map>
#include <optional>
#include <set>

#include "doc/json.h"

namespace ndp::doc {
namespace {
using namespace std::chrono_literals;

enum class Species { kUnknown, kCat };
enum class Size { kLarge = 7 };

struct Toy {
  std::string name;
  bool operator==(const Toy&) const = default;
};

struct Pet {
  Species species = Species::kUnknown;
  Size size{};  // NOLINT(bugprone-invalid-enum-default-initialization)
  int legs = 4;
  bool tame = true;
  std::optional<WallTime> born;
  MonoTime fed{};
  std::vector<Toy> toys;
  std::set<std::string> tricks;
  std::map<std::string, unsigned> meals;
  std::array<std::optional<int>, 2> ears;
  bool operator==(const Pet&) const = default;
};

struct PetFormat {
  static Names NamesOf(Species) { return {"unknown", "cat"}; }
  static void Fields(auto& io, Is<Toy> auto& toy) { io("name", toy.name); }
  static void Fields(auto& io, Is<Pet> auto& pet) {
    io("species", pet.species);
    io("size", pet.size);
    io("legs", pet.legs);
    io("tame", pet.tame);
    io("born", pet.born);
    io("fed", pet.fed);
    io("toys", pet.toys, !pet.toys.empty());
    io("tricks", pet.tricks);
    io("meals", pet.meals);
    io("ears", pet.ears);
  }
};

struct ExactPetFormat : PetFormat {
  static constexpr bool kTimesInNanoseconds = true;
};

TEST(FieldsTest, EveryKindGoesThereAndBack) {
  const Pet pet{.species = Species::kCat,
                .size = Size::kLarge,
                .legs = 3,
                .tame = false,
                .born = WallTime(1250ms),
                .fed = MonoTime(2us),
                .toys = {{"ball"}},
                .tricks = {"sit"},
                .meals = {{"fish", 2}},
                .ears = {std::nullopt, 5}};
  const Value json = Write(PetFormat(), pet);
  EXPECT_EQ(ToJson(json),
            R"({"species":"cat","size":7,"legs":3,"tame":false,"born":"1970-01-01T00:00:01.250Z",)"
            R"("fed":2000,"toys":[{"name":"ball"}],"tricks":["sit"],"meals":{"fish":2},)"
            R"("ears":[null,5]})");
  std::string_view wrong;
  EXPECT_TRUE(Read<Pet>(PetFormat(), json, &wrong) == pet);
  EXPECT_EQ(wrong, "");
}

TEST(FieldsTest, AFormatCanKeepTimesExact) {
  const Pet pet{.born = WallTime(123ns)};
  const Value json = Write(ExactPetFormat(), pet);
  EXPECT_EQ(json.At("born").AsInt(), 123);
  EXPECT_TRUE(Read<Pet>(ExactPetFormat(), json) == pet);
}

TEST(FieldsTest, WhatIsEmptyOrNotWantedIsNotWritten) {
  const Value json = Write(PetFormat(), Pet());
  EXPECT_EQ(json.Find("born"), nullptr);
  EXPECT_EQ(json.Find("toys"), nullptr);
  EXPECT_TRUE(json.At("tricks").is_list());
}

TEST(FieldsTest, AnotherReleaseMayHaveOtherKeysAndNames) {
  const Value json =
      *ParseJson(R"({"species": "axolotl", "wings": 2, "born": "9999-01-01T00:00:00Z",
                                    "legs": null, "ears": [null, null, 3]})");
  std::string_view wrong;
  EXPECT_TRUE(Read<Pet>(PetFormat(), json, &wrong) == Pet());
  EXPECT_EQ(wrong, "");
}

TEST(FieldsTest, ADamagedValueCostsOnlyItself) {
  const Value json = *ParseJson(R"({"legs": "many", "tame": 0, "born": [], "fed": -1,
      "toys": [3, {"name": "ball"}], "tricks": {}, "meals": {"fish": [], "milk": 1}})");
  std::string_view wrong;
  EXPECT_TRUE(Read<Pet>(PetFormat(), json, &wrong) ==
              Pet({.toys = {{"ball"}}, .meals = {{"milk", 1}}}));
  EXPECT_EQ(wrong, "legs");
}

}  // namespace
}  // namespace ndp::doc
