// Preloaded into the nft of a release, so that the host's older nft can go on working.
//
// nft stores the expression of each set's key and data in the set's user data. An nft that does
// not know how to read one crashes, even if it only loads a table of its own: up to 1.1.1 on a
// plain type, and 0.9.8 also on a verdict. Only concatenations need their expression, as the
// kernel's type lacks the width of an integer in them. For an nft before 1.0.3, which aborts when
// it lists such a key, that type says `mark` instead, which has the same form.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdint.h>

// From libnftnl's set.h and udata.h, and nftables' expression.h and datatype.h.
enum { SET_KEY_TYPE = 3, SET_USERDATA = 13, KEY_TYPEOF = 3, DATA_TYPEOF = 4, EXPR_CONCAT = 13 };
enum { TYPE_INTEGER = 4, TYPE_MARK = 19, TYPE_BITS = 6, TYPE_MASK = 63, TYPES_BITS_MAX = 30 };
// An attribute starts with a byte for its type and one for its length.
enum { HEADER_BYTES = 2, USERDATA_BYTES_MAX = 256 };

typedef int set_data(void *set, uint16_t attribute, const void *data, uint32_t bytes);
typedef void set_u32(void *set, uint16_t attribute, uint32_t value);
set_data nftnl_set_set_data;
set_u32 nftnl_set_set_u32;

void nftnl_set_set_u32(void *set, uint16_t attribute, uint32_t value) {
    const int is_concatenation = attribute == SET_KEY_TYPE && value > TYPE_MASK;
    for (unsigned shift = 0; is_concatenation && shift < TYPES_BITS_MAX; shift += TYPE_BITS) {
        if ((value >> shift & TYPE_MASK) == TYPE_INTEGER) {
            value ^= (uint32_t)(TYPE_INTEGER ^ TYPE_MARK) << shift;
        }
    }
    ((set_u32 *)dlsym(RTLD_NEXT, "nftnl_set_set_u32"))(set, attribute, value);
}

// The first attribute in that of an expression is its kind, in little-endian.
static int is_kept(const uint8_t *attribute) {
    const int is_expression = attribute[0] == KEY_TYPEOF || attribute[0] == DATA_TYPEOF;
    return !is_expression ||
           (attribute[1] > HEADER_BYTES && attribute[HEADER_BYTES + HEADER_BYTES] == EXPR_CONCAT);
}

int nftnl_set_set_data(void *set, uint16_t attribute, const void *data, uint32_t bytes) {
    set_data *const original = (set_data *)dlsym(RTLD_NEXT, "nftnl_set_set_data");
    if (attribute != SET_USERDATA || bytes > USERDATA_BYTES_MAX) {
        return original(set, attribute, data, bytes);
    }
    const uint8_t *const all = data;
    uint8_t kept[USERDATA_BYTES_MAX];
    uint32_t kept_bytes = 0;
    for (uint32_t start = 0, end = 0; start + HEADER_BYTES <= bytes; start = end) {
        end = start + HEADER_BYTES + all[start + 1];
        if (end <= bytes && is_kept(&all[start])) {
            for (uint32_t at = start; at < end; at++) {
                kept[kept_bytes++] = all[at];
            }
        }
    }
    return original(set, attribute, kept, kept_bytes);
}
