# make          build myplugin.so from all C and C++ files of this folder
# make test     check it, and send a record through a node that has loaded it
# make install  copy it into StreamIt's plugin folder

NAME     = myplugin
# pkg-config may not search the folder where StreamIt is installed.
SDK      = PKG_CONFIG_PATH="$$PKG_CONFIG_PATH:@LIBDIR@/pkgconfig" pkg-config streamit-sdk
SOURCES  = $(wildcard *.c *.cc)
OBJECTS  = $(addsuffix .o,$(basename $(SOURCES)))
CFLAGS   = -std=c11 -O2 -g -Wall -Wextra
CXXFLAGS = -std=c++20 -O2 -g -Wall -Wextra -Wno-missing-field-initializers
LDLIBS   =@LIBS@
LINK     = $(if $(filter %.cc,$(SOURCES)),$(CXX),$(CC))
override CPPFLAGS += -D_GNU_SOURCE -fPIC -fvisibility=hidden $(shell $(SDK) --cflags)

# -z,defs reports a missing function at link time instead of load time.
# chmod: the daemon refuses to load a file if other users can write to it or to its folder.
$(NAME).so: $(OBJECTS)
	$(LINK) -shared -pthread -Wl,-z,defs -Wl,-z,now -Wl,--as-needed -o $@ $^ $(shell $(SDK) streamit-batch --libs) $(LDLIBS)
	chmod go-w $@ .

$(OBJECTS): Makefile

test: $(NAME).so
	PATH="$(shell $(SDK) --variable=bindir):$$PATH" sh test.sh

install: $(NAME).so
	install -D -m 644 $(NAME).so "$(DESTDIR)$(shell $(SDK) --variable=plugindir)/$(NAME).so"

clean:
	rm -f $(NAME).so $(OBJECTS)

.PHONY: test install clean
