package server

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"tidemark/internal/base/fault"
)

// validated returns the configuration for some flags of serve. It opens and resolves nothing.
func validated(t *testing.T, line string) (*Config, error) {
	t.Helper()
	cfg, flags := new(Config), pflag.NewFlagSet("serve", pflag.ContinueOnError)
	cfg.Register(flags)
	if err := flags.Parse(append(strings.Fields(line), "--data", t.TempDir())); err != nil {
		t.Fatal(err)
	}
	if err := cfg.Validate(flags); err != nil {
		return cfg, err
	}
	return cfg, cfg.CheckStart()
}

func TestWhereListenBinds(t *testing.T) {
	const local = defaultNATSListen
	for _, c := range []struct{ flags, resolved, bound, relayed, gossip string }{
		{"--listen 10.0.0.1", "", "10.0.0.1:4222", local, "10.0.0.1:4222"},
		{"--listen 10.0.0.1:7", "", "10.0.0.1:7", local, "10.0.0.1:7"},
		{"--listen 127.0.0.2 --nats-listen 127.0.0.1:7", "", "127.0.0.2:7", "127.0.0.1:7", "127.0.0.2:7"},
		{"--listen 127.0.0.1", "", local, "", local},
		{"--listen localhost", "", local, "", "localhost:4222"},
		{"--listen fd00::1", "", "[fd00::1]:4222", local, "[fd00::1]:4222"},
		{"--listen [FD00::1]", "", "[fd00::1]:4222", local, "[fd00::1]:4222"},
		{"--listen [fd00::1]:7", "", "[fd00::1]:7", local, "[fd00::1]:7"},
		{"--listen East.example", "fd00::1 127.0.1.1 10.0.0.1", "10.0.0.1:4222", local, "east.example:4222"},
		{"--listen east", "127.0.1.1 fe80::1", ":4222", "", "east:4222"},
		{"--listen east:7", "127.0.1.1", ":7", local, "east:7"},
		{"--listen 0.0.0.0 --advertise tls://east:7", "", "0.0.0.0:4222", "", "east:7"},
		{"--listen east --nats-listen 0.0.0.0:4222", "10.0.0.1", "0.0.0.0:4222", "", "east:4222"},
	} {
		cfg, err := validated(t, c.flags)
		if err != nil {
			t.Errorf("%s: %v", c.flags, err)
			continue
		}
		var resolved []netip.Addr
		for ip := range strings.FieldsSeq(c.resolved) {
			resolved = append(resolved, netip.MustParseAddr(ip))
		}
		if got := cfg.planAddresses(resolved); got != (natsAddresses{bound: c.bound, relayed: c.relayed}) || cfg.gossipAddress() != c.gossip || !cfg.requiresAuth() {
			t.Errorf("%s: %+v, clients are told %s", c.flags, got, cfg.gossipAddress())
		}
	}
}

func TestListenIsChecked(t *testing.T) {
	for flags, cause := range map[string]string{
		"--listen 0.0.0.0":                             "add --advertise",
		"--listen ::":                                  "add --advertise",
		"--listen tls://east:4222":                     "not a URL",
		"--listen east:http":                           "its port",
		"--listen east:65536":                          "its port",
		"--listen ${HOSTNAME}":                         "names no host",
		"--listen a,b":                                 "names no host",
		"--listen 10.0.0.256":                          "names no host",
		"--listen fe80::1%eth0":                        "zone",
		"--listen east --advertise tls://0.0.0.0:4222": "cannot connect",
		"--listen east --nats-listen 10.0.0.2:4222":    "only for this host",
		"--listen east --http 10.0.0.1:80":             "--http 10.0.0.1:80 can be reached",
		"--listen east --nbd 10.0.0.1:10809":           "--nbd 10.0.0.1:10809 can be reached",
		"--listen east --site east --cluster-listen 127.0.0.1:1 --cluster-join 127.0.0.1:1,127.0.0.1:2": "--cluster-secret-file",
	} {
		if _, err := validated(t, flags); fault.CodeOf(err) != fault.Usage || !strings.Contains(err.Error(), cause) {
			t.Errorf("%s: %v", flags, err)
		}
	}
}

func TestListenClashesOnlyWithOtherListeners(t *testing.T) {
	for flags, want := range map[string]int{"--listen 127.0.0.1:8080": 1, "--listen 127.0.0.1": 0, "--listen 127.0.0.2": 0} {
		if cfg, err := validated(t, flags); err != nil || len(cfg.Doubts()) != want {
			t.Errorf("%s: %v, %v", flags, err, cfg.Doubts())
		}
	}
}

func TestCertificateCoversBothAddresses(t *testing.T) {
	cfg, err := validated(t, "--listen 10.0.0.1 --advertise nats://east.example:7,tls://[fd00::1]:7")
	if err != nil {
		t.Fatal(err)
	}
	if got, want := cfg.certificateHosts(), []string{"10.0.0.1", "127.0.0.1", "::1", "east.example", "fd00::1", "localhost"}; !slices.Equal(got, want) {
		t.Errorf("it is for %q", got)
	}
	if got := withTLS(cfg.advertise); got != "tls://east.example:7,tls://[fd00::1]:7" {
		t.Errorf("it is advertised as %s", got)
	}
}
