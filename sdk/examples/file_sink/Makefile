# make          build file_sink.so
# make install  copy it into StreamIt's plugin folder
#
# If `streamit` is not in your PATH, name the folder where it is installed: make PREFIX=/opt/streamit

# pkg-config may not search that folder. The SDK lies around this example, or around the command.
PREFIX   = $(if $(wildcard ../../../../bin/streamit),../../../..,$(dir $(realpath $(shell command -v streamit)))..)
PACKAGES = $(firstword $(wildcard $(addprefix $(abspath $(PREFIX))/,lib*/pkgconfig/streamit-sdk.pc lib/*/pkgconfig/streamit-sdk.pc)))
SDK      = PKG_CONFIG_PATH="$$PKG_CONFIG_PATH:$(dir $(PACKAGES))" pkg-config streamit-sdk
CFLAGS   = -std=gnu11 -O2 -g -Wall -Wextra

# chmod: the daemon refuses to load a file if other users can write to it or to its folder.
file_sink.so: file_sink.c Makefile
	$(CC) $(CFLAGS) $(CPPFLAGS) -fPIC -fvisibility=hidden $(shell $(SDK) --cflags) \
		-shared -Wl,-z,defs -Wl,-z,now -o $@ $< $(shell $(SDK) --libs)
	chmod go-w $@ .

install: file_sink.so
	install -D -m 644 $< "$(DESTDIR)$(shell $(SDK) --variable=plugindir)/$<"

clean:
	rm -f file_sink.so

.PHONY: install clean
