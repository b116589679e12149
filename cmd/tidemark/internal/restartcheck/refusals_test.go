package restartcheck

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"tidemark/internal/auth/localusers"
	"tidemark/internal/base/sockpeer"
	"tidemark/internal/harness/otheruser"
)

func TestWhichConnectionsAreRefused(t *testing.T) {
	const own, other = 4_000_001, 4_000_002 // no machine has such accounts
	from := func(user uint32, local string) sockpeer.Connection {
		return sockpeer.Connection{Local: netip.MustParseAddrPort(local), Peer: &sockpeer.Socket{User: user, Inode: 7}}
	}
	remote := func(local string) sockpeer.Connection {
		return sockpeer.Connection{Local: netip.MustParseAddrPort(local), Remote: netip.MustParseAddrPort("192.0.2.9:5000")}
	}
	site := running{name: "site", user: own, listeners: []Listener{
		{Protocol: "NBD", Address: "127.0.0.1:1"},
		{Protocol: "NATS", Address: "localhost:2"},
		{Protocol: "NBD", Address: ":3"},
		{Protocol: "NBD", Address: "0.0.0.0:4", Users: localusers.Rule{All: true}},
	}}
	gateway := running{name: "gateway", user: own, listeners: []Listener{{Protocol: "NBD", Address: "[::1]:5"}}}
	local := func(unit, listener string) []Refusal {
		return []Refusal{{Unit: unit, ServedBy: "site", Listener: listener, User: "uid 4000002", Process: "holder of 7"}}
	}
	for name, c := range map[string]struct {
		sockpeer.Connection
		want []Refusal
	}{
		"root":                   {from(0, "127.0.0.1:1"), nil},
		"the unit's user":        {from(own, "127.0.0.1:1"), nil},
		"another user":           {from(other, "127.0.0.1:1"), local("site", "NBD 127.0.0.1:1")},
		"a listener by its name": {from(other, "[::1]:2"), local("site", "NATS localhost:2")},
		"another address":        {from(other, "127.0.0.2:1"), nil},
		"HTTP":                   {from(other, "127.0.0.1:8080"), nil},
		"a client certificate":   {remote("192.0.2.1:4"), nil},
		"a gateway in the site":  {from(other, "[::1]:5"), local("gateway", "NBD [::1]:5")},
		"another machine": {remote("192.0.2.1:3"), []Refusal{
			{Unit: "site", ServedBy: "site", Listener: "NBD :3", User: "unknown", Process: "at 192.0.2.9"},
		}},
	} {
		site.connections = []sockpeer.Connection{c.Connection, c.Connection}
		got := decide([]running{gateway, site}, func(inode uint64) string { return fmt.Sprint("holder of ", inode) })
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}

	broken := decide([]running{{name: "broken", startErr: errors.New("why")}}, nil)
	if !slices.Equal(broken, []Refusal{{Unit: "broken", Error: "why"}}) {
		t.Errorf("a unit that would not start: %+v", broken)
	}
	if got := Units(append(local("gateway", ""), broken...)); !slices.Equal(got, []string{"broken", "gateway", "site"}) {
		t.Errorf("the units to spare are %q", got)
	}
}

func TestNextStartHasTheEditedSettings(t *testing.T) {
	file := filepath.Join(t.TempDir(), "east.env")
	text := "#TIDEMARK_INSECURE=1\nTIDEMARK_FLAGS=\"--nbd 'unix:/a b' \\\n --allow-group \\\"x\\\"\"\r\n  TIDEMARK_SITE = one \\\ntwo \nEMPTY=\nLAST='$a\\b'"
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	units := parseUnits(`MainPID=5
ExecStart={ path=/usr/bin/tidemark ; argv[]=/usr/bin/tidemark serve --data ${STATE_DIRECTORY}/a --site ${TIDEMARK_SITE} $EMPTY $TIDEMARK_FLAGS ; ignore_errors=no ; pid=5 }
Environment=TIDEMARK_SITE=east "TIDEMARK_NODE=a b"
EnvironmentFiles=/no/such/file (ignore_errors=yes)
EnvironmentFiles=` + file + ` (ignore_errors=no)
Id=own.service

ExecStart={ path=/bin/sh ; argv[]=/bin/sh -c exec /usr/bin/tidemark gateway ; ignore_errors=no ; pid=6 }
Id=script.service

Listen=/run/nbd (Stream)
Listen=[::]:10809 (Stream)
Id=script.socket
Triggers=script.service
`)
	last := Start{Args: []string{"as", "before"}, Env: map[string]string{"STATE_DIRECTORY": "/state", "TIDEMARK_INSECURE": "1"}}
	for i, want := range []Start{{
		Args: []string{"serve", "--data", "/state/a", "--site", "one two", "--nbd", "unix:/a b", "--allow-group", "x"},
		Env: map[string]string{
			"STATE_DIRECTORY": "/state", "TIDEMARK_NODE": "a b", "TIDEMARK_SITE": "one two", "EMPTY": "", "LAST": `$a\b`,
			"TIDEMARK_FLAGS": `--nbd 'unix:/a b'  --allow-group "x"`,
		},
	}, {
		Args: last.Args, Env: last.Env, Sockets: []string{"[::]:10809"},
	}} {
		got, err := nextStart(units[i], units, last)
		if diff := cmp.Diff(want, got); err != nil || diff != "" {
			t.Errorf("%s: %v\n%s", units[i].one("Id"), err, diff)
		}
	}
}

// The test's own process stands for a unit's.
func TestAnotherUsersConnectionIsFound(t *testing.T) {
	dialer := otheruser.Dialer(t)
	if err := os.WriteFile("/proc/self/comm", []byte(program), 0); err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	for _, d := range []*net.Dialer{new(net.Dialer), dialer} {
		client, err := d.Dial("tcp", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		accepted, err := l.Accept()
		if err != nil {
			t.Fatal(err)
		}
		defer accepted.Close()
	}

	units := parseUnits(fmt.Sprintf("Id=site\nMainPID=%d\n\nId=other\nMainPID=%d\n\nId=stopped\nMainPID=0\n", os.Getpid(), os.Getppid()))
	got, err := examine(units, func(Start) ([]Listener, error) { return []Listener{{Address: l.Addr().String()}}, nil })
	if err != nil || len(got) != 1 {
		t.Fatalf("%+v, %v", got, err)
	}
	if r := got[0]; r.Unit != "site" || r.User != localusers.Describe(otheruser.ID) || !strings.Contains(r.Process, fmt.Sprintf("(pid %d)", os.Getpid())) {
		t.Errorf("%+v", r)
	}
}
