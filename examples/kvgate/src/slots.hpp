// Hash slots: of keys, in stored keys, and as text.
#pragma once

#include <string>
#include <string_view>
#include <utility>
#include <vector>

namespace kvgate {

constexpr int kSlots = 16384;

// An inclusive range of slots.
using SlotRange = std::pair<int, int>;

// Returns the hash slot of a key. A hash tag ({...}) in the key is respected.
int slot_of(std::string_view key);

// Returns the RocksDB key prefix of a slot: its number, big-endian, with the top bit set. For
// kSlots, this is the upper bound of all data. Internal keys are ASCII, so they are outside every
// slot.
std::string slot_prefix(int slot);
// Returns the slot of a RocksDB key, or -1 for an internal key.
int slot_of_stored(std::string_view stored);

// Parses "5" or "0-100". Returns false for anything else.
bool parse_slots(const std::string& word, SlotRange& range);
// Parses comma-separated ranges, as formatted by slot_list().
bool parse_slot_list(const std::string& text, std::vector<SlotRange>& ranges);
std::string slot_list(const std::vector<SlotRange>& ranges);

}  // namespace kvgate
