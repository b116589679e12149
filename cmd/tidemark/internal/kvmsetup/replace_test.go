package kvmsetup

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

// checkPaired demands that two hosts know each other, and no other site or gateway.
func checkPaired(t *testing.T, a, b *fakeHost, pools ...string) {
	t.Helper()
	for _, sides := range [][2]*fakeHost{{a, b}, {b, a}} {
		h, other := sides[0], sides[1]
		if want := lists.Map(pools, func(pool string) peer { return peer{pool, other.UUID, other.Name} }); !slices.Equal(h.peers, want) {
			t.Errorf("%s has the peers %v, not %v", h.name, h.peers, want)
		}
		for _, of := range sides {
			if c := h.contexts[[2]string{"/etc", of.Name}]; c.SiteUUID != of.UUID || h.logIn(c).code != 0 {
				t.Errorf("the gateway at %s has %+v", h.name, c)
			}
		}
		if h.file(replacementFile) != "" {
			t.Errorf("%s has an unfinished replacement", h.name)
		}
	}
}

func TestReplaceEitherHostFromEitherEnd(t *testing.T) {
	for _, c := range []struct{ lost, survivor, at, login string }{
		{"east", "west", "west", "root@east"},
		{"east", "west", "east", "root@west"},
		{"west", "east", "west", "root@east"},
		{"west", "east", "east", "root@west"},
	} {
		t.Run(c.lost+" from "+c.at, func(t *testing.T) {
			_, west := paired(t)
			west.must("pair work root@east")
			n := west.network
			survivor := n.hosts[c.survivor]
			survivor.pools["private"] = []directory{}
			lostKey := n.hosts[c.lost].contexts[[2]string{"/etc", c.survivor}].Creds
			others := []api.AccessKey{{Name: "gateway-" + c.lost + "-2-2026-01-01-7", Key: "a"}, {Name: "backup", Key: "b"}}
			survivor.keys = append(survivor.keys, others...)
			survivor.guests = []string{"web"}
			successor := n.install(c.lost, c.lost)

			before := survivor.state() + successor.state()
			r := n.hosts[c.at].fails("pair vms "+c.login, "tidemark-kvm-setup pair --replace vms "+c.login)
			n.hosts[c.at].fails("pair --replace vsm "+c.login, "not_found")
			if r.out != "" || survivor.state()+successor.state() != before {
				t.Fatalf("a refusal has changed something: %s", r.out)
			}

			survivor.restarted = nil
			contains(t, n.hosts[c.at].must("pair --replace vms "+c.login).messages, "wipe it", "guest reload web")
			checkPaired(t, survivor, successor, "vms", "work")
			has := func(key string) bool {
				return slices.ContainsFunc(survivor.keys, func(k api.AccessKey) bool { return k.Key == key })
			}
			if has(lostKey) || !has("a") || !has("b") {
				t.Errorf("after the loss of %s, the keys are %v", lostKey, survivor.keys)
			}
			if !slices.Equal(successor.follows, []string{"vms/...", "work/..."}) || !slices.Equal(survivor.restarted, []string{watcherUnit}) {
				t.Errorf("the successor follows %v, and the survivor has restarted %v", successor.follows, survivor.restarted)
			}
			if root := n.hosts["west"].contexts[[2]string{"/root/.config", "east"}]; c.at+c.lost != "eastwest" && root.SiteUUID != n.hosts["east"].UUID {
				t.Errorf("root at west has %+v", root)
			}

			before = survivor.state() + successor.state()
			contains(t, n.hosts[c.at].must("pair --replace vms "+c.login).out, "paired already")
			if after := survivor.state() + successor.state(); after != before {
				t.Errorf("was %s\nis  %s", before, after)
			}
		})
	}
}

func TestReplaceFinishesAfterAnyInterruption(t *testing.T) {
	tier.Medium(t)
	for done, interrupted := 1, true; interrupted; done++ {
		_, west := paired(t)
		west.must("pair work root@east")
		lostKey := west.hosts["east"].contexts[[2]string{"/etc", "west"}]
		delete(west.hosts, "east")
		east := west.install("east", "moved")
		west.failFrom = west.programs + done
		west.setup("", "pair", "--replace", "vms", "root@moved")
		interrupted = west.programs >= west.failFrom
		west.failFrom = 0
		east.must("pair --replace vms root@west")
		checkPaired(t, east, west, "vms", "work")
		if west.logIn(lostKey).code == 0 || !slices.Contains(west.restarted, gatewayUnit) || len(east.follows) != 2 {
			t.Errorf("keys %v, restarts %v, followed %v", west.keys, west.restarted, east.follows)
		}
		if t.Failed() {
			t.Fatalf("interrupted at program %d", done)
		}
	}
}

func TestReplaceRefusals(t *testing.T) {
	old, west := paired(t)
	west.must("pair work root@east")
	west.pools["vms"] = []directory{{Name: "vms/web", Role: events.Slave, Primary: "east"}, {Name: "vms/own", Role: events.Master}}
	west.pools["work"] = []directory{
		{Name: "work/demoted", Role: events.Slave},
		{Name: "work/half", Role: events.Slave, Primary: "east", Unpromotable: true},
		{Name: "work/third", Role: events.Slave, Primary: "north"},
	}
	west.put("/etc/tidemark/plans/vms.toml", "scope = 'vms'")
	east := west.install("east", "moved")
	before := west.state() + east.state()
	east.fails("pair --replace vms root@west", "still answers")
	delete(west.hosts, "east")
	east.fails("pair --replace vms root@west", "west has not taken over vms/web, work/demoted from the lost site east. "+
		"First run at west: tidemark failover --force --plan /etc/tidemark/plans/vms.toml && tidemark failover --force work")
	if west.state()+east.state() != before {
		t.Fatal("a refusal has changed something")
	}
	west.pools["vms"][0].Role, west.pools["work"][0].Role = events.Master, events.Master
	contains(t, east.must("pair --replace vms root@west").messages, "cannot be promoted: work/half\n")

	west.hosts["east"] = old
	old.fails("pair --replace vms root@west", "still answers")
	west.install("north", "north").fails("pair --replace vms root@west", "without --replace")
	west.install("west", "west")
	west.hosts["west"].must("pair --replace vms root@moved")
	old.fails("pair --replace vms root@west", "wipe it")
	checkPaired(t, east, west.hosts["west"], "vms", "work")
}

// A set-up of release 0.5.0 has stored keys at the reinstalled host, and kept the lost site as the peer.
func TestReplaceKeepsTheSuccessorsKey(t *testing.T) {
	_, west := paired(t)
	east := west.install("east", "east")
	west.keys = append(west.keys, api.AccessKey{Name: "gateway-east-2026-01-01-7", Key: "new"})
	east.withContexts("/etc", "west new", words("context add west --token-file -"))
	west.must("pair --replace vms root@east")
	checkPaired(t, east, west, "vms")
	if key := east.contexts[[2]string{"/etc", "west"}].Creds; key != "new" {
		t.Errorf("the key is %s", key)
	}
}

func TestReplaceRestartsNoGatewayUnderAnExposedGuest(t *testing.T) {
	const line, claim = "pair --replace vms root@west", "the gateway at west knows"
	_, west := paired(t)
	delete(west.hosts, "east")
	east := west.install("east", "moved")
	west.guests = []string{"web"}
	printed := east.fails(line, "tidemark guest reload web").out
	west.guests, west.guestsError = nil, errors.New("libvirt is down")
	printed += east.fails(line, "libvirt is down").out
	west.guestsError, west.reporting = nil, []string{"db"}
	printed += east.fails(line, "shut down db").out
	if slices.Contains(west.restarted, gatewayUnit) || strings.Contains(printed, claim) {
		t.Errorf("west has restarted %v: %s", west.restarted, printed)
	}
	west.reporting = nil
	if contains(t, east.must(line).out, claim); !slices.Contains(west.restarted, gatewayUnit) {
		t.Errorf("west has restarted only %v", west.restarted)
	}
}
