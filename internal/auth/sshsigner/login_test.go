package sshsigner

import (
	"net/url"
	"strings"
	"testing"
)

func TestLoginForms(t *testing.T) {
	for text, want := range map[string]struct{ stored, arguments string }{
		"east":                   {"east", "-- east"},
		"root@my_alias":          {"root@my_alias", "-l root -- my_alias"},
		"root@east:2222":         {"root@east:2222", "-l root -p 2222 -- east"},
		"ssh://root@east:2222/":  {"root@east:2222", "-l root -p 2222 -- east"},
		"root@[::1]":             {"root@[::1]", "-l root -- ::1"},
		"root@::1":               {"root@[::1]", "-l root -- ::1"},
		"ssh://root@[::1]:2222":  {"root@[::1]:2222", "-l root -p 2222 -- ::1"},
		"root@[fe80::1%eth0]:22": {"root@[fe80::1%25eth0]:22", "-l root -p 22 -- fe80::1%eth0"},
		"ann@example.org@east":   {"ann%40example.org@east", "-l ann@example.org -- east"},
	} {
		login, err := ParseLogin(text)
		if arguments := strings.Join(login.Arguments(), " "); err != nil || login.String() != want.stored || arguments != want.arguments {
			t.Errorf("%s is stored as %s, with the arguments %s: %v", text, login, arguments, err)
		}
		if again, err := ParseLogin(login.String()); again != login {
			t.Errorf("%s is read back as %+v: %v", login, again, err)
		}
		if u, err := url.Parse("qemu+ssh://" + login.String() + "/system"); err != nil || (Login{u.User.Username(), u.Hostname(), u.Port()}) != login {
			t.Errorf("%s does not fit into a URI: %v", login, err)
		}
	}
	for _, text := range []string{"", "root@", "-v", "root@-v", "root:secret@east", "east:port", "east:0", "east:65536", "east:1:2", "root@[::1", "east/x", "a b"} {
		if login, err := ParseLogin(text); err == nil {
			t.Errorf("%q is read as %+v", text, login)
		}
	}
}
