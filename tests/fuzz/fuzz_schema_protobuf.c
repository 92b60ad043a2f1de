/* fuzz_schema_protobuf.c -- fuzzes what a node does with the replies of its Protobuf parser: it
 * unpacks and compares them. The input has a two-byte length, a reply of that length, and a second
 * reply. test_protoc.py of the schema registry mutates the input of the parser itself. */
#include "fuzz.h"
#include "protobuf.h"

static struct sr_schema *reply_read(const uint8_t *data, size_t len)
{
    struct sr_budget budget = SR_BUDGET_FULL;
    struct sr_schema *schema = NULL;
    struct sti_err err;

    int rc = sr_pb_reply_read(data, len, &budget, &schema, &err);
    FUZZ_EXPECT((rc == STI_OK) == (schema != NULL));
    FUZZ_EXPECT(schema == NULL || (schema->text != NULL && schema->serialized != NULL));
    return schema;
}

/* @return whether the two are the same schema */
static bool compare(const struct sr_schema *reader, const struct sr_schema *writer)
{
    struct sr_budget budget = SR_BUDGET_FULL;
    struct sr_messages messages = {0};
    bool same = false;

    FUZZ_EXPECT(sr_protobuf.can_read(reader, writer, &budget, &messages, NULL) == STI_OK);
    FUZZ_EXPECT(sr_protobuf.same(reader, writer, &budget, &same, NULL) == STI_OK);
    return same;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t len)
{
    size_t first_len = (size_t)fuzz_byte(&data, &len) << 8;
    first_len |= fuzz_byte(&data, &len);
    first_len = first_len < len ? first_len : len;

    struct sr_schema *a = reply_read(data, first_len);
    struct sr_schema *b = reply_read(data + first_len, len - first_len);
    FUZZ_EXPECT(a == NULL || compare(a, a));
    FUZZ_EXPECT(a == NULL || b == NULL || compare(a, b) == compare(b, a));

    sr_protobuf.free(a);
    sr_protobuf.free(b);
    return 0;
}
