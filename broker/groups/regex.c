/* regex.c -- compiles a regular expression to a program, and runs it. */
#include "broker/groups/regex.h"

#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "broker/groups/pattern.h"

enum {
    PROGRAM_MAX = 8192, /* instructions */
    DEPTH_MAX = 100,    /* of nested groups */
    REPEAT_MAX = 1000,  /* as in RE2 */
    NAME_STEPS_MAX = 1 << 18,
    TEXT_STEPS = 8, /* to compile a byte of the expression */
    UNLIMITED = -1,
    NONE = -1
};

enum op {
    OP_BYTE,  /* read the byte `arg` */
    OP_SET,   /* read a byte of the set with the index `arg` */
    OP_ANY,   /* read any byte */
    OP_CHECK, /* continue if the position is as \A, \z, \b or \B demands; `arg` is the letter */
    OP_JUMP,  /* continue `arg` instructions further */
    OP_SPLIT, /* continue both there and with the next instruction */
    OP_END
};

/* Jumps are relative, so that a part of a program can be moved and copied. */
struct instruction {
    int16_t op, arg;
};

struct set {
    uint64_t bits[4];
};

struct grp_regex {
    uint64_t steps;
    int count, set_count;
    struct instruction program[PROGRAM_MAX];
    uint32_t seen[PROGRAM_MAX]; /* the last `position` at which each instruction has run */
    uint32_t position;          /* counts the bytes of all names */
    int16_t paths[2][PROGRAM_MAX];
    struct set sets[]; /* at most one for each byte of the expression */
};

struct parser {
    struct grp_regex *regex;
    const char *c;     /* the rest of the expression */
    const char *error; /* the first one, or NULL */
    bool folds;        /* the flag i: letters match in both cases */
};

#define WORD "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_"

/* ---- reading --------------------------------------------------------------------------------- */

/* Note an error. All loops then end, because no text is left. */
static void fail(struct parser *p, const char *error)
{
    p->error = p->error == NULL ? error : p->error;
    p->c = "";
}

static bool is_among(char c, const char *set)
{
    return c != '\0' && strchr(set, c) != NULL;
}

/* Skip `text` if it comes next. */
static bool take(struct parser *p, const char *text)
{
    size_t len = strlen(text);
    bool found = p->c[0] == text[0] && strncmp(p->c, text, len) == 0;
    p->c += found ? len : 0;
    return found;
}

/* Read a number of at most `digits` digits. A large one is cut to INT16_MAX. @return it, or NONE */
static int take_number(struct parser *p, int base, int digits)
{
    int number = NONE;
    for (; digits > 0 && is_among(*p->c, "0123456789abcdefABCDEF"); digits--, p->c++) {
        int digit = *p->c <= '9' ? *p->c - '0' : (*p->c | 0x20) - 'a' + 10;
        if (digit >= base) {
            break;
        }
        number = MIN(MAX(number, 0) * base + digit, INT16_MAX);
    }
    return number;
}

/* Read one byte, or the escape for one. */
static int take_byte(struct parser *p)
{
    static const char letters[] = "aftnrv", controls[] = "\a\f\t\n\r\v";
    bool escaped = take(p, "\\");
    char c = *p->c;
    int byte = NONE;
    if (c != '\0' && (!escaped || c == '_' || !is_among(c, WORD))) {
        byte = (uint8_t)*p->c++;
    } else if (is_among(c, letters)) {
        byte = (uint8_t)controls[strchr(letters, *p->c++) - letters];
    } else if (c == '0' || (is_among(c, "1234567") && is_among(p->c[1], "01234567"))) {
        byte = take_number(p, 8, 3);
    } else if (take(p, "x{")) {
        byte = take_number(p, 16, 8);
        byte = take(p, "}") ? byte : NONE;
    } else if (take(p, "x")) {
        byte = take_number(p, 16, 2);
    }
    if (byte < 0 || byte > UINT8_MAX) {
        fail(p, c == '\0' ? "it ends too early" : "an escape is not supported");
        return 0;
    }
    return byte;
}

/* ---- sets of bytes --------------------------------------------------------------------------- */

/* Each class has its names between spaces, and pairs of a first and a last byte. Unicode classes
 * have only their ASCII members. */
static const struct {
    const char *names, *ranges;
} classes[] = {{" d digit N Nd ", "09"},        {" w word ", "09AZ__az"}, {" s space ", "\t\r  "},
               {" alpha L Latin ", "AZaz"},     {" upper Lu ", "AZ"},     {" lower Ll ", "az"},
               {" alnum ", "09AZaz"},           {" xdigit ", "09AFaf"},   {" punct ", "!/:@[`{~"},
               {" blank Z Zs ", "\t\t  "},      {" graph ", "!~"},        {" print ", " ~"},
               {" cntrl ", "\x01\x1f\x7f\x7f"}, {" ascii ", "\x01\x7f"},  {" Any ", "\x01\xff"},
               {" P ", "!#%*,/:;?@[]__{{}}"},   {" Pc ", "__"},           {" Pd ", "--"}};

static void set_add(struct set *set, int first, int last)
{
    for (int i = first / 64; i <= last / 64; i++) {
        set->bits[i] |=
            UINT64_MAX << MAX(first - i * 64, 0) & UINT64_MAX >> MAX(i * 64 + 63 - last, 0);
    }
}

/* Add the members of `from`, or with `negated` all other bytes. */
static void set_merge(const struct parser *p, struct set *to, struct set from, bool negated)
{
    uint64_t letters = (from.bits[1] | from.bits[1] >> 32) & 0x7fffffe; /* 'a' is 'A' + 32 */
    from.bits[1] |= p->folds ? letters | letters << 32 : 0;
    for (int i = 0; i < 4; i++) {
        to->bits[i] |= negated ? ~from.bits[i] : from.bits[i];
    }
}

/* Read a class such as \d, \pL, \P{Lu} or, `in_brackets`, [:alpha:], and add it to a set.
 * @return false if something else comes next */
static bool take_class(struct parser *p, bool in_brackets, struct set *set)
{
    char name[16] = " ";
    bool escaped = p->c[0] == '\\' && is_among(p->c[1], "dDwWsSpP");
    bool negated = escaped && p->c[1] < 'a';
    const char *end = take(p, "\\p{") || take(p, "\\P{") ? "}"
                      : in_brackets && take(p, "[:")     ? ":]"
                                                         : NULL;
    if (end != NULL) {
        negated ^= take(p, "^");
        for (size_t len = 1; len < sizeof name - 2 && is_among(*p->c, WORD); len++) {
            name[len] = *p->c++;
        }
    } else if (take(p, "\\p") || take(p, "\\P")) {
        name[1] = (char)(is_among(*p->c, "LNPZ") ? *p->c++ : '?');
    } else if (escaped) {
        name[1] = (char)(p->c[1] | 0x20);
        p->c += 2;
    } else {
        return false;
    }
    name[strlen(name)] = ' ';
    bool closed = end == NULL || take(p, end);
    for (size_t i = 0; closed && i < sizeof classes / sizeof classes[0]; i++) {
        if (strstr(classes[i].names, name) != NULL) {
            struct set members = {{0}};
            for (const char *range = classes[i].ranges; *range != '\0'; range += 2) {
                set_add(&members, (uint8_t)range[0], (uint8_t)range[1]);
            }
            set_merge(p, set, members, negated);
            return true;
        }
    }
    fail(p, "a class of characters is not supported");
    return true;
}

/* Read what follows an opening bracket. */
static void take_brackets(struct parser *p, struct set *set)
{
    struct set members = {{0}};
    bool negated = take(p, "^");
    do { /* a bracket in the first place is a member */
        if (!take_class(p, true, &members)) {
            int first = take_byte(p);
            int last = strncmp(p->c, "-]", 2) != 0 && take(p, "-") ? take_byte(p) : first;
            if (last < first) {
                fail(p, "a range is in the wrong order");
            }
            set_add(&members, first, last);
        }
    } while (p->error == NULL && !take(p, "]"));
    set_merge(p, set, members, negated);
}

/* ---- compiling ------------------------------------------------------------------------------- */

static bool has_room(struct parser *p, int count)
{
    if (p->regex->count + count > PROGRAM_MAX) {
        fail(p, "it is too large with its repetitions");
    }
    return p->error == NULL;
}

static void insert(struct parser *p, int at, enum op op, int arg)
{
    struct grp_regex *regex = p->regex;
    if (has_room(p, 1)) {
        size_t moved = (size_t)(regex->count++ - at) * sizeof regex->program[0];
        memmove(&regex->program[at + 1], &regex->program[at], moved);
        regex->program[at] = (struct instruction){(int16_t)op, (int16_t)arg};
        regex->steps += moved / 64;
    }
}

static void emit(struct parser *p, enum op op, int arg)
{
    insert(p, p->regex->count, op, arg);
}

static void emit_set(struct parser *p, struct set set)
{
    p->regex->sets[p->regex->set_count] = set;
    emit(p, OP_SET, p->regex->set_count++);
}

static void emit_byte(struct parser *p, int byte)
{
    struct set set = {{0}};
    if (p->folds) {
        set_add(&set, byte, byte);
        set_merge(p, &set, set, false);
        emit_set(p, set);
    } else {
        emit(p, OP_BYTE, byte);
    }
}

/* Repeat the instructions from `start` on. */
static void repeat(struct parser *p, int start, int min, int max)
{
    struct grp_regex *regex = p->regex;
    int len = regex->count - start, copies = max == UNLIMITED ? min : max;
    for (int i = 1; len > 0 && i < copies && has_room(p, len + 1); i++) {
        if (i >= min) {
            emit(p, OP_SPLIT, MIN((copies - i) * (len + 1), PROGRAM_MAX));
        }
        memcpy(&regex->program[regex->count], &regex->program[start],
               (size_t)len * sizeof regex->program[0]);
        regex->count += len;
    }
    if (max == UNLIMITED) {
        emit(p, OP_SPLIT, -len);
    }
    if (min == 0) {
        insert(p, start, max == 0 ? OP_JUMP : OP_SPLIT, regex->count - start + 1);
    }
}

/* Compile a repetition of the item that begins at `start`. @return false if none comes next */
static bool compile_repetition(struct parser *p, int start)
{
    const char *before = p->c;
    int min = *before == '+', max = *before == '?' ? 1 : UNLIMITED;
    if (take(p, "{")) {
        min = take_number(p, 10, 8);
        max = take(p, ",") ? take_number(p, 10, 8) : min; /* NONE is UNLIMITED */
        if (min == NONE || !take(p, "}")) {
            p->c = before; /* the brace stands for itself */
            return false;
        }
    } else if (!take(p, "*") && !take(p, "+") && !take(p, "?")) {
        return false;
    }
    (void)take(p, "?"); /* greed does not change which names match */
    if (start == NONE || MAX(min, max) > REPEAT_MAX || (max != UNLIMITED && max < min)) {
        fail(p, "a repetition has no item, or a wrong count");
    } else {
        repeat(p, start, min, max);
    }
    return true;
}

/* Compile an item that reads one byte, or checks the position. */
static void compile_item(struct parser *p)
{
    struct set set = {{0}};
    if (take(p, ".") || take(p, "\\C")) {
        emit(p, OP_ANY, 0);
    } else if (take(p, "^") || take(p, "$")) {
        emit(p, OP_CHECK, p->c[-1] == '^' ? 'A' : 'z');
    } else if (p->c[0] == '\\' && is_among(p->c[1], "AzbB")) {
        p->c += 2;
        emit(p, OP_CHECK, p->c[-1]);
    } else if (take(p, "[")) {
        take_brackets(p, &set);
        emit_set(p, set);
    } else if (take_class(p, false, &set)) {
        emit_set(p, set);
    } else {
        emit_byte(p, take_byte(p));
    }
}

/* Read what follows an opening parenthesis. Names have no line breaks, so only the flag i counts.
 * @return false if it has only changed flags */
static bool take_opening(struct parser *p)
{
    bool on = true, valid = true;
    if (take(p, "?P<") || take(p, "?<")) {
        valid = is_among(*p->c, WORD);
        p->c += strspn(p->c, WORD);
        valid = valid && take(p, ">");
    } else if (take(p, "?")) {
        for (; is_among(*p->c, "imsU-"); p->c++) {
            on = on && *p->c != '-';
            p->folds = *p->c == 'i' ? on : p->folds;
        }
        if (take(p, ")")) {
            return false;
        }
        valid = take(p, ":");
    }
    if (!valid) {
        fail(p, "a group is not in RE2 syntax");
    }
    return true;
}

/* A group that is being compiled. The whole expression is one too. */
struct group {
    int start;
    int branch; /* where its current alternative begins */
    int jump;   /* the jump that ends the previous one, or NONE; its `arg` links to earlier ones */
    bool outer_folds;
};

static void branch_end(struct parser *p, struct group *group)
{
    insert(p, group->branch, OP_SPLIT, p->regex->count - group->branch + 2);
    emit(p, OP_JUMP, group->jump);
    group->branch = p->regex->count;
    group->jump = group->branch - 1;
}

static void group_end(struct parser *p, const struct group *group)
{
    for (int at = group->jump, earlier; p->error == NULL && at != NONE; at = earlier) {
        earlier = p->regex->program[at].arg;
        p->regex->program[at].arg = (int16_t)(p->regex->count - at);
    }
    p->folds = group->outer_folds;
}

static void compile(struct parser *p)
{
    struct group groups[DEPTH_MAX + 1] = {{.jump = NONE}};
    int depth = 0, item = NONE; /* where the instructions begin that a repetition would repeat */
    while (*p->c != '\0') {
        int here = p->regex->count;
        if (take(p, "|")) {
            branch_end(p, &groups[depth]);
            item = NONE;
        } else if (depth < DEPTH_MAX && take(p, "(")) {
            groups[depth + 1] = (struct group){here, here, NONE, p->folds};
            depth += take_opening(p);
            item = NONE;
        } else if (depth > 0 && take(p, ")")) {
            group_end(p, &groups[depth]);
            item = groups[depth--].start;
        } else if (is_among(*p->c, "()")) {
            fail(p, depth == 0 ? "a parenthesis is not opened" : "it has too many nested groups");
        } else if (take(p, "\\Q")) {
            while (*p->c != '\0' && !take(p, "\\E")) {
                item = p->regex->count;
                emit_byte(p, (uint8_t)*p->c++);
            }
        } else if (compile_repetition(p, item)) {
            item = NONE;
        } else {
            compile_item(p);
            item = here;
        }
    }
    if (depth > 0) {
        fail(p, "a parenthesis is not closed");
    }
    group_end(p, &groups[0]);
    emit(p, OP_END, 0);
}

int grp_regex_new(const char *text, struct grp_regex **out, struct sti_err *err)
{
    size_t len = strnlen(text, GRP_REGEX_MAX + 1);
    *out = NULL;
    if (len > GRP_REGEX_MAX) {
        return sti_err_set(err, STI_E_CONFIG, "a regular expression has at most %d bytes",
                           GRP_REGEX_MAX);
    }
    struct grp_regex *regex = malloc(sizeof *regex + len * sizeof regex->sets[0]);
    if (regex == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }
    struct parser parser = {.regex = regex, .c = text};
    regex->steps = len * TEXT_STEPS;
    regex->count = regex->set_count = 0;
    compile(&parser);
    if (parser.error != NULL) {
        free(regex);
        return sti_err_set(err, STI_E_CONFIG, "the regular expression is not valid: %s",
                           parser.error);
    }
    regex->steps += (uint64_t)regex->count;
    regex->position = 0;
    memset(regex->seen, 0, (size_t)regex->count * sizeof regex->seen[0]);
    *out = regex;
    return STI_OK;
}

void grp_regex_free(struct grp_regex *regex)
{
    free(regex);
}

/* ---- matching -------------------------------------------------------------------------------- */

/* Run `count` paths until they have read the byte at `c`. Paths that meet become one, so neither
 * list gets longer than the program. @return the number of paths that continue in `next` */
static int advance(struct grp_regex *regex, const char *name, const char *c, int16_t *paths,
                   int count, int16_t *next)
{
    bool boundary = (c > name && is_among(c[-1], WORD)) != is_among(*c, WORD);
    uint32_t position = ++regex->position, steps = 4;
    uint8_t byte = (uint8_t)*c;
    int next_count = 0;
    while (count > 0) {
        for (int at = paths[--count]; regex->seen[at] != position; steps++) {
            int op = regex->program[at].op, arg = regex->program[at].arg;
            regex->seen[at] = position;
            if (op == OP_SPLIT) {
                paths[count++] = (int16_t)(at++ + arg);
            } else if (op == OP_JUMP) {
                at += arg;
            } else if (op == OP_CHECK) {
                at += arg == 'A' ? c == name : arg == 'z' ? byte == 0 : boundary == (arg == 'b');
            } else if (op == OP_BYTE  ? byte == arg
                       : op == OP_SET ? (regex->sets[arg].bits[byte / 64] >> byte % 64 & 1) != 0
                                      : op == OP_ANY) {
                next[next_count++] = (int16_t)(at + 1);
            }
        }
    }
    regex->steps += steps;
    return next_count;
}

int grp_regex_match(struct grp_regex *regex, const char *name, bool *matches, struct sti_err *err)
{
    uint64_t steps_max = regex->steps + NAME_STEPS_MAX;
    int count = 1, now = 0;
    *matches = false;
    regex->paths[now][0] = 0;
    for (const char *c = name; count > 0; c++, now = 1 - now) {
        if (regex->steps > steps_max) {
            return sti_err_set(err, STI_E_CONFIG,
                               "the regular expression takes too long to match: make it shorter");
        }
        count = advance(regex, name, c, regex->paths[now], count, regex->paths[1 - now]);
        if (*c == '\0') {
            *matches = regex->seen[regex->count - 1] == regex->position;
            break;
        }
    }
    return STI_OK;
}

uint64_t grp_regex_steps(const struct grp_regex *regex)
{
    return regex == NULL ? 0 : regex->steps;
}
