//go:build medium || long

package gateway_test

import (
	"context"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"tidemark/e2e/harness"
	"tidemark/events"
	"tidemark/internal/harness/sitetest"
	"tidemark/internal/harness/sitetest/seeded"
	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/proto/api"
)

// TestGatewayNemesis has guests at four gateways use an image of their host's own and one that all share, while one
// fault after the other strikes. After each, the histories must be linearizable, and the journal must have each
// answered write once and in order. No guest sees an error, unless the owner loses entries amid writes to the shared
// image; then the writes that are refused must be in a conflict image.
func TestGatewayNemesis(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	sitetest.ProductionTimeouts(t)
	for name, stage := range map[string]func(*ordeal) faults{
		"one node": (*ordeal).oneNode, "links": (*ordeal).badLinks, "cluster": (*ordeal).threeNodes,
		"two sites": (*ordeal).twoSites, "power": (*ordeal).powerCuts, "in site": (*ordeal).inSite,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := &ordeal{t: t, random: rand.New(rand.NewPCG(seeded.Seed(t), 0)), audit: newAudit(t)}
			o.run(stage(o))
		})
	}
}

// faults each strike, and mend what they have broken.
type faults map[string]func()

// ordeal is one course of faults under the guests of gateways.
type ordeal struct {
	t      *testing.T
	random *rand.Rand
	owner  *harness.Site
	hosts  []*host
	images []*watchedImage
	shared *watchedImage
	audit  *audit
}

// populate makes the images at the owner, and starts gateways to some sites, each of which is given by its nodes.
func (o *ordeal) populate(owner *harness.Site, sites ...[]*harness.Site) {
	o.owner, o.shared = owner, newWatchedImage(owner, "shared", 0)
	o.images = append(o.images, o.shared)
	owner.Must("image", "feature", "enable", o.shared.name, events.FeatureShared)
	o.setWindow(sitetest.Distant)
	// The audit reads the journal after each fault, and a slow fault writes more than a trim leaves.
	owner.Must("history", "set", harness.GuestDirectory, "--keep", "10m")
	for _, name := range []string{"none-near", "writeback-near", "none-far", "writeback-far"} {
		cache, way, _ := strings.Cut(name, "-")
		h, own := &host{name: name}, newWatchedImage(owner, name, len(o.images))
		var urls []string
		for _, nodes := range sites {
			var each []string
			for _, node := range nodes {
				address := node.NATS
				if way == "far" { // which keeps its pipe on NATS
					h.links = append(h.links, harness.NewLink(o.t, address, 0))
					address = h.links[len(h.links)-1].Addr()
				}
				each = append(each, "nats://"+address)
			}
			urls = append(urls, strings.Join(each, ","))
		}
		h.Gateway = harness.StartGateway(o.t, urls, "--name", name, "--cache", cache)
		for i, image := range []*watchedImage{o.shared, own, own} {
			h.guests = append(h.guests, &tenant{host: h, image: image, random: seeded.Fork(o.t), number: 1 + 3*len(o.hosts) + i})
		}
		o.hosts, o.images = append(o.hosts, h), append(o.images, own)
	}
}

// setWindow sets how long a recovery waits. If it ends before a gateway is back, writes to the shared image are refused.
func (o *ordeal) setWindow(length time.Duration) {
	o.owner.Must("client", "set", harness.GuestDirectory, "--window", length.String())
}

func (o *ordeal) run(all faults) {
	names := slices.Sorted(maps.Keys(all))
	if chosen := os.Getenv(harness.FaultsVariable); chosen != "" {
		names = slices.DeleteFunc(names, func(name string) bool { return !slices.Contains(strings.Split(chosen, ","), name) })
	}
	if len(names) == 0 {
		o.t.Skipf("%s names none of %q", harness.FaultsVariable, slices.Sorted(maps.Keys(all)))
	}
	ctx, cancel := context.WithCancel(o.t.Context())
	var working sync.WaitGroup
	defer working.Wait()
	defer cancel()
	for _, h := range o.hosts {
		for _, g := range h.guests {
			working.Go(func() { g.run(ctx) })
		}
	}
	for began, round := time.Now(), 0; round < len(names) || time.Since(began) < harness.CourseTime(o.t); round++ {
		if round%len(names) == 0 {
			o.random.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
		}
		name, struck := names[round%len(names)], time.Now()
		o.t.Logf("round %d: %s", round, name)
		o.awaitServed()
		all[name]()
		o.awaitServed()
		answered, refused := o.verifyHistories()
		o.t.Logf("%d answered writes are in order and %d refused, after %s; %d replays so far", answered, refused, harness.Seconds(struck), o.replays())
	}
}

func (o *ordeal) awaitServed() {
	o.t.Helper()
	awaitServed(o.t, o.hosts...)
}

// verifyHistories pauses the guests, and checks everything since the last call. Their sessions stay open.
func (o *ordeal) verifyHistories() (answered, refused int) {
	for _, w := range o.images {
		w.gate.Lock()
		defer w.gate.Unlock()
		w.mayFail.Store(false)
		w.history.Crashed()
	}
	ctx, cancel := context.WithTimeout(o.t.Context(), harness.WaitTimeout)
	defer cancel()
	for _, h := range o.hosts {
		h.struck.Store(false)
		h.flush(ctx)
	}
	o.audit.follow(o.owner)
	var conflicts []events.ImageID
	kept := o.owner.ConflictImages(harness.GuestDirectory)
	for _, image := range kept {
		conflicts = append(conflicts, image.ID)
	}
	for _, w := range o.images {
		a, r := o.audit.demand(w, conflicts)
		answered, refused = answered+a, refused+r
		w.verifyHistory(o.t, o.owner)
	}
	for _, image := range kept { // a long course would fill the directory
		o.owner.Must("image", "remove", image.Name)
	}
	clear(o.audit.writes)
	return answered, refused
}

// knownClient returns what a directory knows of the client of a name.
func knownClient(s *harness.Site, directory, name string) (api.KnownClient, error) {
	all, err := harness.Try[[]api.KnownClient](s, "client", "list", directory)
	if i := slices.IndexFunc(all, func(c api.KnownClient) bool { return c.Name == name }); i >= 0 {
		return all[i], nil
	}
	return api.KnownClient{}, harness.Unless(false, "no client %s in %+v: %v", name, all, err)
}

// awaitClient waits until a client is in a state.
func awaitClient(s *harness.Site, directory, name, state string) (c api.KnownClient) {
	s.T.Helper()
	harness.Await(s.T, harness.WaitTimeout, "client "+name+" is "+state, func() (err error) {
		c, err = knownClient(s, directory, name)
		return harness.Unless(c.State == state, "%+v, %v", c, err)
	})
	return c
}
