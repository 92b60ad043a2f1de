/* bundle.h -- `doctor --bundle`: one JSON file for a bug report. */
#ifndef STREAMIT_CLI_BUNDLE_H
#define STREAMIT_CLI_BUNDLE_H

#include "cli.h"

/* Write a bundle to a new file. Returns the exit status: CLI_OK also if no node responds.
 * @param path         NULL: a name with the time, in the working directory; "-": standard output
 * @param config, log  files of a node on this machine; NULL: none
 * @thread main */
int cli_bundle(struct cli *cli, const char *path, const char *config, const char *log);

#endif /* STREAMIT_CLI_BUNDLE_H */
