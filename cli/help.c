/* help.c -- wraps help texts at 80 columns.
 *
 * Paragraphs, and option descriptions that start at column 24, are filled. Lines with any other
 * indentation, and the example at the end, are printed unchanged.
 */
#include <string.h>

#include "cli.h"

enum { COLUMNS = 80, INDENT = 24 };

/* Append words to the current line, wrapping as needed. Returns the new column. */
static int put_words(const char *text, const char *end, int column, int indent)
{
    while (text < end) {
        size_t len = strcspn(text, " \n");
        if (column > indent && column + 1 + (int)len > COLUMNS) {
            printf("\n%*s", indent, "");
            column = indent;
        } else if (column > indent) {
            putchar(' ');
            column++;
        }
        printf("%.*s", (int)len, text);
        column += (int)len;
        text += len;
        text += strspn(text, " ");
    }
    return column;
}

static void print_filled(const char *text)
{
    int column = 0, indent = 0; /* of the current paragraph; column 0: none */
    for (const char *end; *text != '\0' && strncmp(text, "Example", 7) != 0; text = end + 1) {
        end = strchrnul(text, '\n');
        size_t blanks = strspn(text, " "), len = (size_t)(end - text);
        bool option = blanks == 2 && len > INDENT && text[INDENT - 1] == ' ' &&
                      text[INDENT - 2] == ' ' && text[INDENT] != ' ';
        bool continues = column > 0 && len > 0 && blanks == (size_t)indent;
        if (column > 0 && !continues) {
            putchar('\n');
            column = 0;
        }
        if (option) {
            printf("%.*s", INDENT, text);
            column = indent = INDENT;
            column = put_words(text + INDENT, end, column, indent);
        } else if (continues || (blanks == 0 && len > 0)) {
            if (!continues) {
                indent = 0;
            }
            column = put_words(text + blanks, end, column, indent);
        } else {
            printf("%.*s\n", (int)len, text);
        }
        if (*end == '\0') {
            break;
        }
    }
    printf("%s%s", column > 0 ? "\n" : "", text);
}

void cli_print_wrapped(const char *text, int indent)
{
    bool wrap = cli_terminal_width() > 0;
    for (const char *end; *text != '\0'; text = *end == '\0' ? end : end + 1) {
        end = strchrnul(text, '\n');
        if (wrap && end - text > COLUMNS) {
            printf("%.*s", indent, text);
            (void)put_words(text + indent, end, indent, indent);
            putchar('\n');
        } else {
            printf("%.*s\n", (int)(end - text), text);
        }
    }
}

void cli_print_help(const struct cli_command *command)
{
    printf("streamit %s: %s\n\n", command->name, command->summary);
    print_filled(command->help);
    printf("\nOptions of every command:\n");
    print_filled(
        "  --server HOST:PORT    broker to connect to, or several with commas (default: "
        "$STREAMIT_SERVER, then localhost:8080)\n"
        "  --json                print results as JSON\n"
        "  --timeout-ms N        how long to wait for the servers (default 30000)\n"
        "  --trace-id ID         trace ID to include in the server's logs\n"
        "  --client-id ID        name of this client in logs and quotas (default "
        "streamit-cli)\n"
        "  --tls                 connect with TLS and trust the system's CAs ($STREAMIT_TLS=1)\n"
        "  --tls-ca F            connect with TLS and trust the CAs in F ($STREAMIT_TLS_CA)\n"
        "  --tls-certificate F   client certificate ($STREAMIT_TLS_CERTIFICATE)\n"
        "  --tls-key F           its private key ($STREAMIT_TLS_KEY)\n"
        "  --user NAME           log in as this user ($STREAMIT_USER)\n"
        "  --password-file F     its password (default: $STREAMIT_PASSWORD_FILE or "
        "$STREAMIT_PASSWORD, then a prompt)\n"
        "  --token-file F        a token from `streamit login`, instead of a user (default: "
        "$STREAMIT_TOKEN_FILE or $STREAMIT_TOKEN)\n"
        "  --allow-plaintext     send passwords and tokens also without TLS "
        "($STREAMIT_ALLOW_PLAINTEXT=1)\n");
}
