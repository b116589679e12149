package host

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/feature/scrub"
	"tidemark/internal/host/repair"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/overview"
)

const (
	// scrubRangesMax is how many damaged ranges of a copy the result of a scrub names.
	scrubRangesMax = 8
	// scrubDrainTimeout is how long a requested scrub waits until the acknowledged writes are stored.
	scrubDrainTimeout = time.Second
)

// scrubbers are those of a directory's copy, and of the store of its local images.
type scrubbers struct {
	own, local *scrub.Scrubber
	openLocal  atomic.Pointer[Copy]
}

func newScrubbers(d *Directory) *scrubbers {
	s := d.Service
	own := scrub.Config{
		Directory: d.Name.String(), Node: s.Scrubs, Load: s.Load, NodeName: s.Node.Name, FS: s.FS, Folder: d.Folder(), Log: d.Log,
		Interval: d.ScrubInterval, Emit: d.Emit,
	}
	local := own
	local.Folder = d.Local().Folder
	return &scrubbers{own: scrub.New(own), local: scrub.New(local)}
}

// Scrubber returns the scrubber of the node's copy.
func (d *Directory) Scrubber() *scrub.Scrubber { return d.scrubbers.own }

// LeadScrubs runs the scrubs of all copies at this site, until ctx ends. It is for the owner's copy, once that is
// complete and has replayed its journal. Only a primary has the content of local images.
func (c *Copy) LeadScrubs(ctx context.Context, primary bool) {
	s := c.Dir.scrubbers
	var following sync.WaitGroup
	defer following.Wait()
	if !primary || c.Repairs.Others.Parent != nil {
		following.Go(func() {
			s.own.FollowSources(ctx, c.Store.Integrity(), func(ctx context.Context) events.Instant { return c.repairedAtSources(ctx, primary) })
		})
	}
	s.own.Run(ctx, c.scrubbed(), func() (members []scrub.Member) {
		if primary && c.Store.HasLocal() {
			members = append(members, scrub.Member{Node: c.Dir.Service.Node.Name, Local: true, Send: s.local.Answer})
		}
		for _, standby := range c.Repairs.Others.Site() {
			members = append(members, scrubMember(standby))
		}
		return members
	})
}

// repairedAtSources returns the latest [api.ScrubStatus.Repaired] of the peers of a replica, and of the parent of a clone.
func (c *Copy) repairedAtSources(ctx context.Context, primary bool) (ended events.Instant) {
	var sources []*repair.Source
	if !primary {
		sources = c.Repairs.Others.Peers()
	}
	if parent := c.Repairs.Others.Parent; parent != nil {
		sources = append(sources, parent.Site()[0])
	}
	for _, source := range sources {
		asking, cancel := context.WithTimeout(ctx, c.Repairs.Timeouts.Peer)
		status, err := repair.Call[api.Status](asking, source, api.DirectoryStatus, api.Nothing{})
		cancel()
		if source.Close(); err == nil {
			ended = max(ended, status.Scrub.Repaired())
		}
	}
	return ended
}

// checkTrusted returns an error unless exactly one copy of the directory has a name.
func (c *Copy) checkTrusted(name string) error {
	names := []string{c.Dir.Service.Node.Name}
	for _, other := range slices.Concat(c.Repairs.Others.Site(), c.Repairs.Others.Peers()) {
		names = append(names, other.Short())
	}
	switch i := slices.Index(names, name); {
	case i < 0:
		return fault.New(fault.NotFound, "%s has no copy at %.100q: trust one of %s", c.Dir.Name, name, strings.Join(names, ", "))
	case slices.Contains(names[i+1:], name):
		return fault.New(fault.Usage, "%q is both a node and a peer: write the ranges again instead", name)
	}
	return nil
}

func scrubMember(standby *repair.Source) scrub.Member {
	return scrub.Member{Node: standby.Node, Send: func(ctx context.Context, o scrub.Order) (scrub.Report, error) {
		report, err := repair.Call[scrub.Report](ctx, standby, api.ScrubOrder, o)
		switch {
		case rpc.IsNoResponder(err):
			err = errors.New("its node is down, has no link to the owner's node, or runs an earlier release")
		case fault.CodeOf(err) == fault.Timeout:
			err = errors.New("its node does not answer")
		}
		return report, err
	}}
}

// FollowScrubs scrubs a standby's copy as the owner orders, until ctx ends.
func (c *Copy) FollowScrubs(ctx context.Context) { c.Dir.scrubbers.own.Run(ctx, c.scrubbed(), nil) }

// FollowLocalScrubs is [Copy.FollowScrubs] for the store of local images. nameOf returns the name that users know for
// one of its images.
func (c *Copy) FollowLocalScrubs(ctx context.Context, nameOf func(string) string) {
	s := c.Dir.scrubbers
	s.openLocal.Store(c)
	defer s.openLocal.Store(nil)
	local := c.scrubbed()
	local.Repairs, local.Ranges = uncounted{c.Repairs}, func() []string { return c.damagedRanges(nameOf) }
	s.local.Run(ctx, local, nil)
}

// uncounted hides the repairs of the mirrored store from that of the local images, with which it shares one total.
type uncounted struct{ scrub.Repairs }

// Total returns zero, because local images have no other copy.
func (uncounted) Total() uint64 { return 0 }

// damagedRanges describes the first damaged ranges, under the names that nameOf gives their images.
func (c *Copy) damagedRanges(nameOf func(string) string) (texts []string) {
	ranges := c.Repairs.Describe().Unreadable
	for _, u := range ranges[:min(len(ranges), scrubRangesMax)] {
		u.Image = nameOf(u.Image)
		texts = append(texts, overview.UnreadableText(u, 1))
	}
	return texts
}

func (c *Copy) scrubbed() *scrub.Copy {
	return &scrub.Copy{
		Blocks: c.Store.Integrity(), Repairs: c.Repairs, Compare: c.Compare, RestoreFiles: c.files().restoreNow,
		Checkpoint: func(ctx context.Context) error {
			_, err := c.Store.Checkpoint(ctx)
			return err
		},
		Ranges: func() []string { return c.damagedRanges(func(image string) string { return image }) },
	}
}

// ScrubHandler returns the owner's handler of [api.ScrubStart].
func (c *Copy) ScrubHandler(primary bool) rpc.Handler {
	return rpc.On(api.HostSubject(c.Dir.ID, api.ScrubStart), func(ctx context.Context, r api.ScrubRequest) (api.Job, error) {
		if !c.Store.Complete() {
			return api.Job{}, fault.New(fault.Busy, "the copy of %s here is not complete yet: scrub it when its first sync has ended", c.Dir.Name)
		}
		if r.Trust != nil {
			if err := c.checkTrusted(r.Trust.Copy); err != nil {
				return api.Job{}, err
			}
		}
		if primary { // a replica may apply with a delay
			draining, cancel := context.WithTimeout(ctx, scrubDrainTimeout)
			defer cancel()
			_ = c.Applier.Drain(draining) // the rest is left to the next scrub
		}
		return c.Dir.Scrubber().Start(ctx, r)
	})
}

// describeScrubs adds how much is proven, the last result and the open job to an owner's status.
func (c *Copy) describeScrubs(s *api.Status) {
	s.Scrub = &api.ScrubStatus{Corrected: c.Store.Integrity().Corrected()}
	for _, stored := range []*Copy{c, c.Dir.scrubbers.openLocal.Load()} {
		if stored != nil {
			t := stored.Store.Integrity().RecentBytes()
			s.Scrub.ProvenBytes += t.StoredBytes - min(t.UnprovenBytes, t.StoredBytes)
			s.Scrub.UnprovenBytes += t.UnprovenBytes
			s.Scrub.ProvisionalBytes += min(t.ProvisionalBytes, t.UnprovenBytes)
		}
	}
	c.Dir.Scrubber().Describe(s)
}

// scrubMetrics are the metrics of [api.ScrubStatus].
type scrubMetrics struct{ proven, unproven, ended, checked, blocks *prometheus.Desc }

func newScrubMetrics(role events.Role) scrubMetrics {
	return scrubMetrics{
		proven:   Desc("tidemark_proven_bytes", "Stored bytes of this node's copy that are proven.", role),
		unproven: Desc("tidemark_unproven_bytes", "Stored bytes of this node's copy that have no checksum, or only a provisional one.", role),
		ended:    Desc("tidemark_last_scrub_timestamp_seconds", "When the last completed scrub at this site ended; 0: there was none.", role),
		checked:  Desc("tidemark_last_scrub_checked_bytes", "Bytes that the last completed scrub has read, in all copies at this site.", role),
		blocks:   Desc("tidemark_last_scrub_blocks", "Blocks that the last completed scrub has repaired, or left damaged or differing.", role, "outcome"),
	}
}

func (m scrubMetrics) describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{m.proven, m.unproven, m.ended, m.checked, m.blocks} {
		ch <- d
	}
}

func (m scrubMetrics) collect(of *api.ScrubStatus, gauge func(*prometheus.Desc, float64, ...string)) {
	if of == nil {
		return
	}
	last := cmp.Or(of.Last, &api.ScrubResult{})
	gauge(m.proven, float64(of.ProvenBytes))
	gauge(m.unproven, float64(of.UnprovenBytes))
	gauge(m.ended, float64(last.Ended)/float64(time.Second))
	gauge(m.checked, float64(last.CheckedBytes))
	gauge(m.blocks, float64(last.RepairedBlocks), "repaired")
	gauge(m.blocks, float64(last.DamagedBlocks), "damaged")
	gauge(m.blocks, float64(last.DifferingBlocks), "differing")
}
