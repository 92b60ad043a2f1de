/* arguments.h -- keeps secrets out of the command line, which every user of the machine can read. */
#ifndef STREAMIT_LIB_BASE_ARGUMENTS_H
#define STREAMIT_LIB_BASE_ARGUMENTS_H

/* Return a copy of the arguments, and overwrite in the original what may be secret: the password of
 * --user NAME:PASSWORD or of a URL, and the text that --set gives to an option of a plugin. Call it
 * once, first in main. The copy lasts until the process ends. */
char **arguments_take(int argc, char **argv);

#endif /* STREAMIT_LIB_BASE_ARGUMENTS_H */
