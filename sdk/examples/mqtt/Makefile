# make          build mqtt.so
# make test     run the conformance suite
# make install  copy it into StreamIt's plugin folder
#
# If `streamit` is not in your PATH, name the folder where it is installed: make PREFIX=/opt/streamit

# pkg-config may not search that folder. The SDK lies around this example, or around the command.
PREFIX   = $(if $(wildcard ../../../../bin/streamit),../../../..,$(dir $(realpath $(shell command -v streamit)))..)
PACKAGES = $(firstword $(wildcard $(addprefix $(abspath $(PREFIX))/,lib*/pkgconfig/streamit-sdk.pc lib/*/pkgconfig/streamit-sdk.pc)))
SDK      = PKG_CONFIG_PATH="$$PKG_CONFIG_PATH:$(dir $(PACKAGES))" pkg-config streamit-sdk
CFLAGS   = -std=c11 -O2 -g -Wall -Wextra

# chmod: the daemon refuses to load a file if other users can write to it or to its folder.
mqtt.so: mqtt.c Makefile
	$(CC) $(CFLAGS) $(CPPFLAGS) -fPIC -fvisibility=hidden $(shell $(SDK) --cflags) \
		-shared -Wl,-z,defs -Wl,-z,now -o $@ $<
	chmod go-w $@ .

# CONNECT; SUBSCRIBE to t/+; PUBLISH "hi" to t/k with QoS 1.
test.request: Makefile
	printf '\20\15\0\4MQTT\4\2\0\74\0\1c\202\10\0\1\0\3t/+\0\62\11\0\3t/k\0\2hi' > $@

test: mqtt.so test.request
	"$(shell $(SDK) --variable=bindir)/streamit-conform" ./$< --request test.request

install: mqtt.so
	install -D -m 644 $< "$(DESTDIR)$(shell $(SDK) --variable=plugindir)/$<"

clean:
	rm -f mqtt.so test.request

.PHONY: test install clean
