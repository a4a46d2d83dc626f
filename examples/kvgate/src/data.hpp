// Layout of Redis values in RocksDB:
//
//   slot 'm' key                        -> type byte, then the string itself, a hash's number of
//                                          fields, or a list's head and tail positions
//   slot 'e' length-of-key key suffix   -> one field of a hash, or one element of a list
//
// `slot` is the key's hash slot in two bytes: see slot_prefix(). So the data of consecutive slots
// are one range.
#pragma once

#include <cstdint>
#include <functional>
#include <string>
#include <string_view>

#include "storage.hpp"

namespace kvgate {

enum class ValueType : char { kNone = 0, kString = 's', kHash = 'h', kList = 'l' };

// Record of a key. The elements of a list are at the positions [head, tail). A new list begins at
// kListMiddle, so that it can grow at both ends.
struct Value {
  ValueType type = ValueType::kNone;
  std::string text;
  uint64_t count = 0;
  uint64_t head = 0;
  uint64_t tail = 0;
};

constexpr uint64_t kListMiddle = 1ULL << 63;

const char* name_of(ValueType type);

// Big-endian encoding, so that keys sort numerically.
void append_u64(std::string& out, uint64_t number);
uint64_t read_u64(std::string_view bytes);

// Reads the record of a key. A key that does not exist gives a value of type kNone.
rocksdb::Status load(Unit& unit, const std::string& key, Value& value);
void store(Unit& unit, const std::string& key, const Value& value);
// Removes a key of any type with all its parts.
rocksdb::Status remove(Unit& unit, const std::string& key, const Value& value);

// Calls `visit` with each key of a slot, in order, until it returns false.
void visit_keys(rocksdb::Iterator& at, int slot,
                const std::function<bool(std::string_view)>& visit);

// RocksDB key of a key's record.
std::string record_key(std::string_view key);
// RocksDB keys of a value's parts: the prefix that they share, a field of a hash, an element of a
// list.
std::string part_prefix(std::string_view key);
std::string field_key(std::string_view key, std::string_view field);
std::string element_key(std::string_view key, uint64_t position);

}  // namespace kvgate
