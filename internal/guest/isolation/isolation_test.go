package isolation

import (
	"encoding/hex"
	"net/netip"
	"strings"
	"testing"

	"golang.org/x/net/bpf"
)

// Frames, in the fields: both MAC addresses, type, version, fragment, protocol, both addresses, both ports, and the rest.
const (
	arp    = "ffffffffffff 525400000001 0806"
	dhcp   = "ffffffffffff 525400000001 0800 45 0000000000 0000 40 11 0000 00000000 ffffffff 0044 0043"
	answer = "525400000002 525400000001 0800 45 0000000000 4000 40 06 0000 c6120709 c6120701 0050 fd80 000000000000000050 12"
)

func result(t *testing.T, f filter, frame []byte) int {
	t.Helper()
	machine, err := bpf.NewVM(f.program())
	if err != nil {
		t.Fatal(err)
	}
	result, err := machine.Run(frame)
	if err != nil {
		t.Fatal(err)
	}
	return result
}

func frameOf(t *testing.T, text, old, replacement string) []byte {
	t.Helper()
	frame, err := hex.DecodeString(strings.ReplaceAll(strings.Replace(text, old, replacement, 1), " ", ""))
	if err != nil {
		t.Fatal(err)
	}
	return frame
}

func TestWhatReachesTheHost(t *testing.T) {
	f := bridgeFilter(netip.MustParseAddr("198.18.7.1"))
	for name, c := range map[string]struct {
		frame, old, replacement string
		want                    int
	}{
		"ARP":                       {arp, "", "", pass},
		"IPv6":                      {arp, "0806", "86dd", drop},
		"DHCP":                      {dhcp, "", "", pass},
		"DHCP that can be routed":   {dhcp, "ffffffffffff", "525400000002", drop},
		"DHCP to the host":          {dhcp, " ffffffff ", " c6120701 ", drop},
		"another broadcast":         {dhcp, "0043", "0035", drop},
		"a first fragment":          {dhcp, " 0000 40", " 2000 40", drop},
		"a later fragment":          {dhcp, " 0000 40", " 0001 40", drop},
		"options before the ports":  {dhcp, " 45 ", " 46 ", drop},
		"an open port's answer":     {answer, "", "", pass},
		"a closed port's answer":    {answer, " 12", " 14", pass},
		"to the last port":          {answer, "fd80", "fdbf", pass},
		"beyond the last port":      {answer, "fd80", "fdc0", drop},
		"a new connection":          {answer, " 12", " 02", drop},
		"data, which NAT picks up":  {answer, " 12", " 10", drop},
		"rewritten for a container": {answer, "c6120701", "ac110002", drop},
		"from a real address":       {answer, "c6120709", "c0a87a09", drop},
	} {
		if got := result(t, f, frameOf(t, c.frame, c.old, c.replacement)); got != c.want {
			t.Errorf("%s: result %d", name, got)
		}
	}
	for _, text := range []string{arp, dhcp, answer} {
		frame := frameOf(t, text, "", "")
		for n := range frame {
			if result(t, f, frame[:n]) != drop {
				t.Errorf("%x passes", frame[:n])
			}
		}
	}
}

func TestNoFrameGoesPastTheBridge(t *testing.T) {
	for to, want := range map[string]int{"0180c2000000": drop, "0180c200000e": drop, "0180c2000010": pass, "525400000002": pass} {
		if got := result(t, tapFilter(), frameOf(t, dhcp, "ffffffffffff", to)); got != want {
			t.Errorf("to %s: result %d", to, got)
		}
	}
}
