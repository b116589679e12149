package dashboard

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

const (
	// detailsMax bounds the directories whose details are cached. It exceeds streamsMax, so that open pages keep theirs.
	detailsMax = 2 * streamsMax

	imagesShown    = 100
	snapshotsShown = 20
	marksShown     = 20
	gatewaysShown  = 20
	jobsShown      = 10
)

// part is the start of a list, and the length of the whole.
type part[T any] struct {
	items []T
	total int
}

// partOf copies the first n elements, so that the rest can be freed.
func partOf[T any](all []T, n int) part[T] {
	return part[T]{items: slices.Clone(first(all, n)), total: len(all)}
}

// snapshotGroup is a snapshot of one image, or of several at one position. UsedBytes is their sum.
type snapshotGroup struct {
	api.Snapshot
	images int
}

// details is what only a directory's host knows, cut to what a page shows.
type details struct {
	images    part[api.Image] // damaged and conflict images first
	snapshots part[snapshotGroup]
	gateways  part[api.KnownClient]
	openAt    map[string][]string // the gateways that have a shown image open, by image
	ended     part[api.Job]
	history   api.RetainedHistory // without its marks
	marks     part[api.NamedPoint]
}

// fetchDetails asks a directory's host for the images, snapshots, gateways, ended jobs and history that the directory's
// page shows. It stops at the first failure. Whatever it has not fetched keeps its earlier value from d.known, even if
// an error is returned.
func fetchDetails(ctx context.Context, nc *nats.Conn, d detailsRequest) (details, error) {
	out := d.known
	if !d.primary { // known may be from a time when the directory was primary
		out.gateways = part[api.KnownClient]{}
		out.openAt = nil
	}

	images, err := api.ImageList.Call(ctx, api.ToHost(nc, d.id).Taking(), api.Nothing{})
	if err != nil {
		return out, err
	}
	slices.SortStableFunc(images, func(a, b api.Image) int { return imageLevel(b).severity() - imageLevel(a).severity() })
	out.images = partOf(images, imagesShown)

	err = fetchOptional(ctx, nc, d.id, api.SnapList, api.ImageRequest{}, func(all []api.Snapshot) {
		out.snapshots = partOf(groupSnapshots(all), snapshotsShown)
	})
	if err != nil {
		return out, err
	}

	if d.primary {
		if err := fetchOptional(ctx, nc, d.id, api.ClientList, api.Nothing{}, out.setGateways); err != nil {
			return out, err
		}
	}

	err = fetchOptional(ctx, nc, d.id, api.JobList, api.ImageRequest{}, func(all []api.Job) {
		all = slices.DeleteFunc(all, func(j api.Job) bool { return j.Ending == "" })
		slices.SortFunc(all, func(a, b api.Job) int { return cmp.Compare(b.Ended, a.Ended) })
		out.ended = partOf(all, jobsShown/2)
	})
	if err != nil {
		return out, err
	}

	err = fetchOptional(ctx, nc, d.id, api.PastInfo, api.Nothing{}, func(h api.RetainedHistory) {
		slices.SortFunc(h.Marks, func(a, b api.NamedPoint) int { return cmp.Compare(b.Position, a.Position) })
		out.marks = partOf(h.Marks, marksShown)
		h.Marks = nil
		out.history = h
	})
	return out, err
}

// setGateways stores as many of a directory's gateways as its page shows, those in the worst states first. For each
// image that the page shows, it also records all gateways that have the image open.
func (d *details) setGateways(all []api.KnownClient) {
	slices.SortStableFunc(all, func(a, b api.KnownClient) int {
		return clientLevel(b.State).severity() - clientLevel(a.State).severity()
	})
	d.openAt = map[string][]string{}
	for _, i := range d.images.items {
		d.openAt[i.Image] = nil
	}
	for i, c := range all {
		for _, o := range c.Open {
			if names, shown := d.openAt[o.Image]; shown {
				d.openAt[o.Image] = append(names, cmp.Or(c.Name, c.ID.String()))
			}
		}
		all[i].Open = nil // there may be thousands
	}
	d.gateways = partOf(all, gatewaysShown)
}

// fetchOptional sends a request to a directory's host, and calls take with the reply. The host may have released or
// demoted the directory since the last request. So if nothing responds, that is no error, and take is not called.
func fetchOptional[Body, Reply any](
	ctx context.Context, nc *nats.Conn, id events.DirectoryID, verb api.HostRequest[Body, Reply], request Body, take func(Reply),
) error {
	reply, err := verb.Call(ctx, api.ToHost(nc, id).Taking(), request)
	if err == nil {
		take(reply)
	} else if !rpc.IsNoResponder(err) {
		return err
	}
	return nil
}

// groupSnapshots merges the snapshots that were made together, and sorts the newest first.
func groupSnapshots(all []api.Snapshot) (groups []snapshotGroup) {
	slices.SortStableFunc(all, func(a, b api.Snapshot) int {
		return cmp.Or(cmp.Compare(b.Position, a.Position), cmp.Compare(a.Snapshot, b.Snapshot))
	})
	for _, s := range all {
		last := len(groups) - 1
		joinsLast := last >= 0 && groups[last].Position == s.Position && groups[last].Snapshot.Snapshot == s.Snapshot
		if joinsLast {
			g := &groups[last]
			g.images++
			g.UsedBytes += s.UsedBytes
			g.Children += s.Children
			g.Protected = g.Protected || s.Protected
			continue
		}
		groups = append(groups, snapshotGroup{Snapshot: s, images: 1})
	}
	return groups
}

// detailsRequest is a fetch that is due.
type detailsRequest struct {
	id      events.DirectoryID
	primary bool
	known   details
}

// cachedDetails is the last known details of a directory.
type cachedDetails struct {
	details
	at      time.Time // of the last complete fetch; zero if there was none
	failure string    // of the last fetch
	due     time.Time // no fetch begins earlier
	used    time.Time
	pending bool // a fetch is queued or running
}

// detailsCache has the details of the directories that were last looked at. At most detailsMax fetches are pending.
type detailsCache map[events.DirectoryID]*cachedDetails

// use records that a page shows a directory, and reports whether the directory's details are due to be fetched. If so,
// it marks the fetch as pending, and the caller must start it. The result is false if the details are recent or already
// being fetched, or if the cache is full of pending fetches.
func (c detailsCache) use(id events.DirectoryID, now time.Time) bool {
	if c[id] == nil {
		if len(c) >= detailsMax && !c.evict() {
			return false
		}
		c[id] = &cachedDetails{}
	}
	e := c[id]
	e.used = now
	if e.pending || now.Before(e.due) {
		return false
	}
	e.pending = true
	return true
}

// evict drops the least recently used entry that is not pending, and reports whether there was one.
func (c detailsCache) evict() bool {
	var oldest events.DirectoryID
	for id, e := range c {
		if !e.pending && (oldest == "" || e.used.Before(c[oldest].used)) {
			oldest = id
		}
	}
	delete(c, oldest)
	return oldest != ""
}

// store caches the result of a pending fetch of a directory's details, and sets when the next fetch may begin. failure
// says why the fetch was incomplete, and is empty if it succeeded. took is the fetch's duration.
func (c detailsCache) store(id events.DirectoryID, d details, failure string, now time.Time, took time.Duration) {
	e := c[id]
	e.details = d
	e.failure = failure
	e.pending = false
	if failure == "" {
		e.at = now
		e.due = now.Add(pollDelay(took, true)) // true selects the short delay, for a page that a browser shows
	} else {
		e.due = now.Add(max(pollInterval, took))
	}
}

func (c detailsCache) isPending(id events.DirectoryID) bool { return c[id] != nil && c[id].pending }
