package parcel

import (
	"context"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/host"
	"tidemark/internal/host/followers"
	"tidemark/internal/host/source"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
)

// peerDelay is how long after a parcel's last step other sites still wait. It spans the gap between two images.
const peerDelay = 5 * keepInterval

// Config connects an [Owner] to one opening of a primary.
type Config struct {
	Copy *host.Copy
	// Masters returns how many the directory is to have, and Synchronous whether its flushes wait for another site.
	Masters     func() int
	Synchronous func() bool
	// IsTemporary reports whether a name is that of an image which is being imported or restored.
	IsTemporary func(name string) bool
	// Operate runs an operation that excludes writes. It calls ended when that is applied or has failed.
	Operate func(ctx context.Context, intend func() (events.Event, error), ended func()) error
}

// Owner decides whether an image may be filled by a parcel, and commits it. It ensures that each follower of the journal
// either has the parcel, or begins its first sync after the entry.
type Owner struct {
	cfg      Config
	receiver *Receiver

	mu         sync.Mutex // held while a follower registers
	committing bool
}

// NewOwner returns the owner's part for a copy.
func NewOwner(cfg Config) *Owner { return &Owner{cfg: cfg, receiver: NewReceiver(cfg.Copy)} }

// Feature returns the [host.Feature] for parcels at the owner's copy: the receiver's feature, with the owner's request
// handlers in place of the receiver's.
func (o *Owner) Feature() host.Feature {
	f := o.receiver.Feature()
	id := o.cfg.Copy.Dir.ID
	f.Handlers = []rpc.Handler{
		api.ParcelBegin.Handle(id, o.begin),
		api.ParcelStep.Handle(id, o.step),
		api.ParcelCommit.Handle(id, o.commit),
	}
	return f
}

// isUnused reports whether the directory has no finished image: each image has only the temporary name of an import or
// a restore.
func (o *Owner) isUnused() bool {
	hasFinalName := func(i store.ImageInfo) bool { return len(i.Names) > 1 || !o.cfg.IsTemporary(i.Name) }
	return !slices.ContainsFunc(o.cfg.Copy.Store.Images(), hasFinalName)
}

// receivesFirstImages reports whether parcels are arriving, and the directory has no finished image yet.
func (o *Owner) receivesFirstImages() bool {
	return o.receiver.silence() < peerDelay && o.isUnused()
}

func errJournal(why string) error {
	return fault.New(fault.Busy, "the directory needs its journal: %s", why)
}

// standbys checks that an image's content may bypass the journal as a parcel, and returns the nodes of the standbys
// that must receive it. It fails if anything depends on finding the content in the journal: another site, a retained
// history, or a job. It also fails unless the directory is to have at least two masters, and has at least that many
// copies.
func (o *Owner) standbys() (nodes []string, _ error) {
	dir := o.cfg.Copy.Dir
	site := dir.Service.Node.Site
	for _, f := range dir.Service.Followers.Others(dir.ID) {
		if f.Site != site.UUID {
			return nil, errJournal("another site follows it")
		}
		nodes = append(nodes, strings.TrimPrefix(f.Client, followers.Name(site.Name, "")))
	}

	masters := o.cfg.Masters()
	copies := 1 + len(nodes)
	switch {
	case masters < 2 || copies < masters:
		return nil, errJournal("it has too few copies")
	case o.cfg.Synchronous():
		return nil, errJournal("it is mirrored synchronously")
	case hasHistoryOrJob(o.cfg.Copy.Store):
		return nil, errJournal("it keeps a history or has a job")
	}
	return nodes, nil
}

// hasHistoryOrJob reports whether the store has an open job, a restore point or a history limit.
func hasHistoryOrJob(st *store.Store) bool {
	keep, points, _ := st.RestorePoints().Points()
	_, working := st.Jobs().Find(store.Job.Open)
	return working || len(points) > 0 || keep.Keep > 0
}

// begin answers [api.ParcelBegin]. It checks that the image may be filled by a parcel, and returns a new parcel's
// description with the standbys that must receive it. It changes nothing.
func (o *Owner) begin(_ context.Context, r api.ImageRequest) (plan api.ParcelPlan, err error) {
	image, ok := o.cfg.Copy.Store.Lookup(r.Image)
	switch {
	case !ok:
		return plan, fault.New(fault.NotFound, "there is no image %.300q", r.Image)
	case !o.isUnused():
		return plan, errJournal("it has finished images")
	}
	plan.Parcel = api.Parcel{ID: rand.Uint64(), Image: image.ID(), Size: image.Size(), ObjectSize: image.ObjectSize()}
	plan.Standbys, err = o.standbys()
	return plan, err
}

// step answers [api.ParcelStep] for the owner's own copy. At the sender's periodic keep-alive step, it also checks that
// a parcel is still allowed, so that the sender learns early if the commit would be refused.
func (o *Owner) step(ctx context.Context, r api.ParcelStepRequest) (none api.Nothing, _ error) {
	if _, err := o.standbys(); err != nil && r.Step == api.ParcelKeep {
		return none, err
	}
	return o.receiver.step(ctx, r)
}

// commit answers [api.ParcelCommit]. It has every copy seal the parcel, which means to confirm that all data have
// arrived and to sync them. So it does not rely on the sender's word. Then it logs the entry that gives the parcel to
// the image.
func (o *Owner) commit(ctx context.Context, p api.Parcel) (none api.Nothing, _ error) {
	if image, ok := o.cfg.Copy.Store.Image(p.Image); !ok || image.ObjectSize() != p.ObjectSize {
		return none, fault.New(fault.NotFound, "there is no image for the parcel")
	}
	dir := o.cfg.Copy.Dir
	sealed, err := o.standbys()
	if err != nil {
		return none, err
	}
	if err := stepAll(ctx, dir.Service.Bus.Conn(), dir.ID, api.ParcelPlan{Parcel: p, Standbys: sealed}, api.ParcelSeal); err != nil {
		return none, err
	}

	// From the check of the followers until the entry is applied, guard.Register refuses new ones, which would lack the parcel.
	intend := func() (events.Event, error) {
		o.setCommitting(true)
		current, err := o.standbys()
		if err != nil {
			return nil, err
		}
		if !slices.Equal(current, sealed) {
			return nil, errJournal("its copies have changed")
		}
		return p.Entry(), nil
	}
	ended := func() { o.setCommitting(false) }
	return none, o.cfg.Operate(ctx, intend, ended)
}

func (o *Owner) setCommitting(to bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.committing = to
}

// Guard wraps f so that new followers of the journal are refused while a parcel is being committed, because they would
// lack that parcel. Followers at other sites are also refused while parcels arrive and the directory has no finished
// image, because they would force the remaining images through the journal.
func (o *Owner) Guard(f source.Followers) source.Followers { return guard{f, o} }

type guard struct {
	source.Followers
	owner *Owner
}

// Register implements [source.Followers]. It refuses every new follower while a parcel is being committed, because that
// follower would lack the parcel. It also refuses another site while the directory's first images arrive as parcels.
func (g guard) Register(ctx context.Context, f events.PositionCommitted) error {
	o := g.owner
	dir := o.cfg.Copy.Dir
	o.mu.Lock()
	defer o.mu.Unlock()

	// A follower at another site would force the images that are still to come through the journal.
	otherSite := f.Site != dir.Service.Node.Site.UUID
	if o.committing || (otherSite && o.receivesFirstImages()) {
		return fault.New(fault.NotReady,
			"the first images of %s are being imported or restored: it can be copied when one is whole", dir.Name)
	}
	return g.Followers.Register(ctx, f)
}
