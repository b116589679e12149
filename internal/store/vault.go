package store

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.etcd.io/bbolt"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// vaultInfix separates a directory's id from a vault's number in the name of the vault's folder.
const vaultInfix = ".vault-"

// VaultDir returns the folder of one of the vaults next to the store in dir.
func VaultDir(dir string, number uint32) string {
	return dir + vaultInfix + strconv.FormatUint(uint64(number), 10)
}

// ParseVaultDir is the inverse of [VaultDir]. It returns the base name of the store's folder, and the vault's number.
// Both are zero values if folder is not a vault's.
func ParseVaultDir(folder string) (name string, number uint32) {
	name, digits, _ := strings.Cut(filepath.Base(folder), vaultInfix)
	n, err := strconv.ParseUint(digits, 10, 32)
	if err != nil || VaultDir(name, uint32(n)) != filepath.Base(folder) {
		return "", 0
	}
	return name, uint32(n)
}

// A point that a removal causes costs a credit. Every point is a layer for each image, so without this limit the primary
// would decide how many layers a vault has.
const (
	creditsMax         = 256
	creditsPerInterval = 4
	// creditsReserved are not spent on scheduled snapshots. Those expire all day, and would leave none for an attack.
	creditsReserved = creditsMax * 3 / 4
)

// RetainedPoint is a restore point that no entry can drop.
type RetainedPoint struct {
	Position events.Position `json:"position"`
	// Time is when its last change arrived, or its mark was set, by this node's clock. It is zero for a mark that is older
	// than the vault.
	Time events.Instant `json:"time,omitzero"`
	// Complete is the time up to which it has every change of the primary, by this node's clock. Zero means unknown.
	Complete events.Instant `json:"complete,omitzero"`
	Mark     string         `json:"mark,omitempty"` // the name that the primary gave it
	Own      bool           `json:"own,omitempty"`  // the vault has set it
	// Mirrored is set while the primary has a restore point at this position too.
	Mirrored bool `json:"mirrored,omitempty"`
	// Ageing is set once it is neither the vault's newest own point nor a mark of the primary. Age counts from then.
	Ageing bool          `json:"ageing,omitempty"`
	Age    time.Duration `json:"age,omitempty"`
}

// vaultRecord is the part of a vault's metadata that other stores lack.
type vaultRecord struct {
	Keep   time.Duration   `json:"keep"`
	Points []RetainedPoint `json:"points"` // by position
	// Since is the running time since the last periodic point, and Idle that since the vault ceased to be current.
	Since   time.Duration `json:"since"`
	Idle    time.Duration `json:"idle"`
	Credits int           `json:"credits"`

	// The newest own point, and the first numbers of images and snapshots that it lacks.
	Newest       events.Position   `json:"newest"`
	NextImage    events.ImageID    `json:"next_image"`
	NextSnapshot events.SnapshotID `json:"next_snapshot"`
	// What has happened since that point: when the last change arrived (zero if none has), and which images were written.
	Changed events.Instant          `json:"changed"`
	Written map[events.ImageID]bool `json:"written"`
	// Complete is as in [RetainedPoint], for the vault's present state.
	Complete events.Instant `json:"complete,omitzero"`

	// Own points use up numbers of layers, so the numbers differ from those in the journal. Origins has the primary's
	// numbers of the layers that existed at the newest own point. Those of later layers are lower by Skew.
	Origins map[LayerID]LayerID `json:"origins"`
	Skew    LayerID             `json:"skew"`
}

// Vault is the part of a store that retains restore points against the will of the primary: see the package comment.
// Calls of its methods must not overlap with each other, nor with [Store.ApplyRun].
type Vault struct {
	store *Store

	// Guarded by core.applying.
	vaultRecord
	stale    bool           // the record differs from the metadata
	from, to events.Instant // the messages that are being applied have arrived between these
	dating   Dating         // of those messages
}

// Dating is what a replica knows of its primary, for dating data by this node's clock. The zero value knows nothing.
type Dating struct {
	// Head is where the primary's journal ended at the time Heard.
	Head  events.Position
	Heard events.Instant
	// Offset turns a time of the primary's clock into one of this node's. It counts only if Measured is set.
	Offset   time.Duration
	Measured bool
}

// local returns when the primary has logged an entry with a stamp, or zero if that is unknown.
func (d Dating) local(stamp events.Instant) events.Instant {
	if !d.Measured {
		return 0
	}
	return max(0, min(stamp+events.Instant(d.Offset), d.Heard))
}

// CompleteUntil returns the time up to which a copy at a mark has every change, or zero if that is unknown.
func (d Dating) CompleteUntil(at events.Mark) events.Instant {
	if at.Position >= d.Head {
		return d.Heard
	}
	return d.local(at.Time)
}

// Vault returns the store's vault, or nil for an ordinary store.
func (st *Store) Vault() *Vault { return st.vault }

func (st *Store) setVault(v *Vault) {
	st.vault = v
	st.restorePoints.intercept = v.intercept
}

// fillCheckpointBytes is how much [Store.FillFrom] copies between two checkpoints.
const fillCheckpointBytes = 256 << 20

// FillFrom performs a whole first sync of this empty store from another store in the same process, which keeps applying
// entries meanwhile. The caller then applies the journal from [Store.Applied] on. admit is called with the size of each
// object before it is written, and an error from admit ends the sync.
func (st *Store) FillFrom(ctx context.Context, source *Store, admit func(bytes uint64) error) error {
	unpin := source.compactor.PinLayers()
	defer unpin()
	st.integrity.setCorrected(source.integrity.Corrected())
	start, err := source.SyncStart()
	if err != nil {
		return err
	}
	if err := st.BeginSync(start); err != nil {
		return err
	}

	var object ObjectCopy // its buffer is reused
	unsaved := uint64(0)  // bytes since the last checkpoint
	for _, l := range start.WithoutEmpty(start.Layers) {
		objects, err := source.reader.LayerObjects(l.ID)
		if err != nil { // the source has dropped the layer meanwhile, and replaying the journal will drop it here too
			continue
		}
		for index, bytes := range objects {
			object, err = source.reader.CopyObject(l.ID, index, object.Data)
			if errors.Is(err, ErrNotFound) { // the layer was dropped meanwhile
				break
			}
			if err := cmp.Or(err, ctx.Err()); err != nil {
				return err
			}
			if err := admit(bytes); err != nil {
				return err
			}
			if err := st.InstallObject(l.ID, index, object); err != nil {
				return err
			}
			unsaved += bytes
			if unsaved >= fillCheckpointBytes {
				unsaved = 0
				if _, err := st.checkpoint(); err != nil {
					return err
				}
			}
		}
	}

	// The copied objects may include changes of messages that the source is still applying. Pausing the source waits for
	// those messages, so the position that it returns covers all that was copied.
	reached, release := source.PauseApply()
	release()
	return st.EndSync(reached, reached)
}

// BecomeVault durably turns a complete store into a vault. The vault's first retained points are the present state, and
// the restore points that users have named (marks). keep is how long a point is retained after it has been superseded.
func (st *Store) BecomeVault(keep time.Duration, now events.Instant) error {
	if !st.Complete() {
		return fault.New(fault.NotReady, "%w", ErrSyncing)
	}
	if err := st.CheckIntact(); err != nil {
		return err
	}
	v := &Vault{store: st, Keep: keep, Credits: creditsMax, Changed: now}
	return v.change(func() {
		st.setVault(v)
		for _, point := range st.restorePoints.points {
			if point.Name != "" {
				v.Points = append(v.Points, RetainedPoint{Position: point.Position, Mark: point.Name, Mirrored: true})
			}
		}
		v.setPointAtEnd()
	})
}

// change calls f, which modifies the vault, between two messages. It takes a checkpoint before any further message is
// applied.
//
// f may set a restore point, which closes the layers that the images write to. No entry causes that, so replay after a
// crash would not repeat it. Without the checkpoint, the store could be reopened from before the point, and find later
// writes in the layers that f has closed.
func (v *Vault) change(f func()) error {
	st := v.store
	st.core.gate.Lock()
	defer st.core.gate.Unlock()
	st.core.applying.Lock()
	err := st.core.usable()
	if err == nil {
		f()
		v.stale = true
		st.core.metaDirty = true
	}
	st.core.applying.Unlock()
	if err == nil {
		_, err = st.checkpoint()
	}
	return err
}

// Apply applies messages to the vault, like [Store.ApplyRun]. By this node's clock they have arrived between the times
// from and to. The vault dates its points by the times in the messages, but only within those bounds. A
// message may be much older than its arrival, so dating tells up to when the points are complete.
func (v *Vault) Apply(ms []events.JournalMessage, seq uint64, from, to events.Instant, dating Dating) error {
	v.from = from
	v.to = to
	v.dating = dating
	return v.store.ApplyRun(ms, seq)
}

// Confirm records up to when the vault's present state is complete, if dating tells that. The vault must have the
// history of that primary. The next [Vault.Advance] stores the result.
func (v *Vault) Confirm(dating Dating) {
	v.store.core.applying.Lock()
	defer v.store.core.applying.Unlock()
	if until := dating.CompleteUntil(v.store.progress.applied); until != 0 {
		v.setComplete(until)
	}
}

// setComplete records that the present state has every change up to a time, which is zero if it is unknown. So has the
// newest point, unless something has changed since, or the history lacks writes that followed it.
func (v *Vault) setComplete(until events.Instant) {
	v.Complete = until
	if until == 0 || v.Changed != 0 {
		return
	}
	if _, lost := LossAfter(v.store.progress.tags, v.Newest); lost {
		return
	}
	if p := v.find(v.Newest); p != nil {
		p.Complete = until
	}
}

// Rejects reports whether an error of [Store.ApplyRun] means that the entries do not fit the store's state, so that
// reopening does not help.
func Rejects(err error) bool {
	if errors.As(err, new(*GapError)) {
		return false
	}
	return isRejection(err) || errors.Is(err, ErrNoRestorePoint)
}

// Tick is a period of running time.
type Tick struct {
	Elapsed time.Duration
	// Keep is how long points are retained, or zero to leave that unchanged. Interval is the time between two points.
	Keep, Interval time.Duration
	// Current is false if the vault's replica has moved on without it: another vault has taken its place, or the node no
	// longer hosts a replica.
	Current bool
}

// Advance tells the vault that the running time t.Elapsed has passed, and stores the result durably. If anything has
// changed since the vault's last restore point, it sets a new one at the last tick before t.Interval is over, or at
// once if the vault no longer follows its replica (t.Current is false). It sets none while the store is recovering. A
// point that is due by the interval also earns credits, which pay for the extra points that are set before removals.
//
// Advance drops the points that have expired, but never the newest one. expired is true if the whole vault has expired,
// because it has not followed its replica for longer than points are kept.
func (v *Vault) Advance(t Tick) (expired bool, err error) {
	st := v.store
	err = v.change(func() {
		v.Keep = cmp.Or(t.Keep, v.Keep)
		v.Since += t.Elapsed
		v.Idle += t.Elapsed
		if t.Current {
			v.Idle = 0
		}
		v.age(t.Elapsed)

		due := v.Since+t.Elapsed > t.Interval               // the next tick would be late
		wantsPoint := (due || !t.Current) && v.Changed != 0 // zero: nothing has changed since the last point
		if wantsPoint && !st.Recovering() {                 // during a recovery the files may hold parts of later entries
			if set := v.setPointAtEnd(); set && due {
				v.Since = 0
				v.Credits = min(v.Credits+creditsPerInterval, creditsMax)
			}
		}
		expired = v.Idle > v.Keep+t.Elapsed
	})
	return expired && err == nil, err
}

// age adds elapsed to the age of the vault's points, and stops retaining those that have reached v.Keep. An expired
// point stays in the store if the primary has it too (Mirrored).
//
// Three kinds of point do not age: the vault's newest point, its newest point that is not from the middle of a restore,
// and a named point that the primary still has. A point that ceases to be one of these begins to age with the next
// call.
func (v *Vault) age(elapsed time.Duration) {
	var drop []events.Position
	whole := v.newestWhole()
	kept := v.Points[:0]
	for _, p := range v.Points {
		if p.Ageing {
			p.Age += elapsed
		}
		isNewest := p.Position == v.Newest || p.Position == whole
		isPrimaryMark := p.Mark != "" && p.Mirrored
		p.Ageing = !isNewest && !isPrimaryMark
		if p.Age < v.Keep {
			kept = append(kept, p)
		} else if !p.Mirrored {
			drop = append(drop, p.Position)
		}
	}
	v.Points = kept
	if len(drop) > 0 {
		v.store.restorePoints.drop(drop)
	}
}

// newestWhole returns the position of the newest point that the vault itself has set and that is not from the middle of
// a restore, or zero. During a restore the directory is between two points in time. So a point from then must not cause
// the last consistent point to expire.
func (v *Vault) newestWhole() events.Position {
	for _, point := range slices.Backward(v.store.restorePoints.points) {
		if p := v.find(point.Position); p != nil && p.Own && !slices.ContainsFunc(point.Jobs, Job.Restores) {
			return p.Position
		}
	}
	return 0
}

// find returns the retained point at a position, or nil.
func (v *Vault) find(position events.Position) *RetainedPoint {
	if i, found := v.index(position); found {
		return &v.Points[i]
	}
	return nil
}

// index returns the place in Points of the point at a position, and whether there is one.
func (v *Vault) index(position events.Position) (int, bool) {
	byPosition := func(p RetainedPoint, at events.Position) int { return cmp.Compare(p.Position, at) }
	return slices.BinarySearchFunc(v.Points, position, byPosition)
}

// setPointAtEnd is setPoint for the end of the last applied message.
func (v *Vault) setPointAtEnd() bool {
	end := v.store.progress.applied
	return v.setPoint(stamp{position: end.Position, time: end.Time, bytes: end.Bytes})
}

// setPoint retains the present state as the vault's newest point, at the position in at, and resets the record of what
// has changed since the last point. If the primary has set a restore point at the same position, that one is reused.
//
// It reports false, and does nothing, while an image is quarantined. Such a point could not be cloned, and must not
// cause an older point that can be cloned to expire.
func (v *Vault) setPoint(at stamp) bool {
	st := v.store
	if st.CheckIntact() != nil {
		return false
	}
	points := st.restorePoints.points
	mirrored := len(points) > 0 && points[len(points)-1].Position == at.position // the primary has just set a point here
	if !mirrored {
		v.closeLayers(at)
	}

	if v.find(at.position) == nil {
		v.Points = append(v.Points, RetainedPoint{Position: at.position, Mirrored: mirrored})
	}
	p := v.find(at.position)
	p.Own = true
	p.Time = cmp.Or(p.Time, v.Changed)
	p.Complete = v.Complete
	p.Ageing = false
	p.Age = 0

	v.Newest = at.position
	v.NextImage = st.catalogue.nextImage
	v.NextSnapshot = st.catalogue.nextSnapshot
	v.Changed = 0
	v.Written = nil
	return true
}

// closeLayers sets a restore point that the primary does not have. That gives every image a new layer, so from then on
// the vault numbers its layers differently from the primary.
//
// A later restore in the journal names a layer by the primary's number. So closeLayers records in v.Origins the
// primary's number of every layer that a restore may still name. It also raises v.Skew, the amount by which the numbers
// of future layers exceed the primary's.
func (v *Vault) closeLayers(at stamp) {
	cat, points := v.store.catalogue, v.store.restorePoints
	origins := map[LayerID]LayerID{}
	for _, point := range points.points {
		if p := v.find(point.Position); p == nil || p.Mirrored {
			for _, id := range point.layers() {
				origins[id] = v.origin(id)
			}
		}
	}
	for _, s := range cat.snapshots {
		origins[s.layer.id] = v.origin(s.layer.id)
	}

	points.set(RestorePoint{}, at)
	for _, img := range cat.images {
		// The primary has not closed the image's layer, so its number stands for both the closed layer and the new one.
		origins[img.active.id] = v.origin(img.active.parent.id)
	}
	v.Origins = origins
	v.Skew += LayerID(len(cat.images))
}

// origin returns the number that a layer has at the primary.
func (v *Vault) origin(id LayerID) LayerID { return cmp.Or(v.Origins[id], id-v.Skew) }

// The methods from here to spare are called while entries are applied. What they decide depends only on the last
// checkpoint and the entries since, so replay decides the same.

// arrival returns when an entry has arrived at this node: its own time, kept within the bounds of [Vault.Apply]. It is
// never zero, which would mean no change.
func (v *Vault) arrival(at stamp) events.Instant { return max(1, v.from, min(at.time, v.to)) }

// beforeWrite notes that an entry is about to change the data of an image. The vault thereby knows that its newest
// point lacks some of that image's content, and when the last change has arrived.
func (v *Vault) beforeWrite(image events.ImageID, at stamp) {
	if v.Written == nil {
		v.Written = map[events.ImageID]bool{}
	}
	v.Written[image] = true
	v.setComplete(v.dating.local(at.time))
	v.Changed = max(v.Changed, v.arrival(at))
	v.stale = true
}

// beforeEntry is called before the vault applies an entry that is not a change of data, when all earlier writes are in
// the files. If the entry would destroy content that no retained point has, it first sets a point.
//
// Each such point costs one of the vault's credits, and none is set without a credit. So the primary cannot force the
// vault to keep an unlimited number of layers. The removal of a scheduled snapshot is routine, and gets a point only
// while most credits are left. beforeEntry also notes when the last change to an image has arrived.
func (v *Vault) beforeEntry(e events.Event, at stamp) {
	v.setComplete(v.dating.local(at.time))
	intent := v.store.operations.intentOf(e)
	removes, loses := v.weigh(intent)
	// An attack on the primary often begins with removals. So while there are credits to spare, even a removal that loses
	// nothing new gets a point, which saves the writes that came before it.
	savesWrites := removes && len(v.Written) > 0 && v.Credits > creditsMax/2
	wanted := loses || savesWrites
	if removal, ok := intent.(events.SnapshotRemoved); ok && v.store.catalogue.schedules.table.Has(removal.Snapshot) {
		wanted = wanted && v.Credits > creditsReserved
	}
	if wanted && v.Credits > 0 {
		justBefore := stamp{position: at.position - 1, time: at.time, bytes: at.bytes}
		if v.setPoint(justBefore) {
			v.Credits--
		}
	}

	switch intent.(type) {
	case nil, events.RestorePointSet, events.RestorePointsDropped, events.HistoryConfigured,
		events.ScheduleSet, events.ScheduleRemoved: // these change no image
	default:
		v.Changed = max(v.Changed, v.arrival(at))
	}
	v.stale = true
}

// weigh tells whether the vault should set a restore point before it applies an intent. removes is true if the intent
// removes an image, a snapshot or a named restore point, or rolls an image back. loses is true if it destroys content
// that came after the vault's newest point: writes, images and snapshots since then.
func (v *Vault) weigh(intent events.Event) (removes, loses bool) {
	isNew := func(s events.SnapshotID) bool { return s >= v.NextSnapshot }
	switch e := intent.(type) {
	case events.ImageRemoved:
		return true, v.Written[e.Image] || e.Image >= v.NextImage
	case events.SnapshotRolledBack:
		return true, v.Written[e.Image]
	case events.SnapshotRemoved:
		return true, isNew(e.Snapshot)
	case events.JobDecided:
		return len(e.Remove) > 0, slices.ContainsFunc(e.Remove, isNew)
	case events.JobCreated:
		return false, e.Type == events.JobRestore && v.Changed != 0
	case events.RestorePointsDropped:
		isMark := func(at events.Position) bool {
			p := v.find(at)
			return p != nil && p.Mark != ""
		}
		return slices.ContainsFunc(e.Points, isMark), false
	}
	return false, false
}

// intercept adapts an intent about restore points before a vault applies it, and returns the intent to apply. A point
// that a user names is added to the retained points. The points that the vault retains are taken out of an intent that
// drops points. In a restore, the primary's number of the layer is replaced by the vault's.
func (v *Vault) intercept(intent events.Event, at stamp) events.Event {
	switch e := intent.(type) {
	case events.RestorePointSet:
		if e.Name != "" && v.store.CheckIntact() == nil {
			v.Points = append(v.Points, RetainedPoint{Position: at.position, Time: v.arrival(at), Complete: v.Complete, Mark: e.Name, Mirrored: true})
		}
	case events.RestorePointsDropped:
		dropped := slices.DeleteFunc(slices.Clone(e.Points), v.spare)
		return events.RestorePointsDropped{Points: dropped}
	case events.ImageRestored: // the entry has the primary's number of the layer, which is translated to ours
		if point, err := v.store.restorePoints.usable(e.Point); err == nil && e.Layer != 0 {
			layers := point.layers()
			if i := slices.IndexFunc(layers, func(id LayerID) bool { return v.origin(id) == LayerID(e.Layer) }); i >= 0 {
				e.Layer = uint32(layers[i])
			}
		}
		return e
	}
	return intent
}

// spare is called when the primary drops the restore point at a position, and reports whether the vault keeps that
// point anyway. A kept point loses its name in the store, so that the primary can use the name again.
//
// A named point that was set after the vault's newest own point costs one credit to keep, and is not kept if there are
// none. Otherwise the primary could pile up layers here by setting and dropping such points.
func (v *Vault) spare(position events.Position) bool {
	i, found := v.index(position)
	if !found {
		return false
	}
	if p := v.Points[i]; p.Mirrored && position > v.Newest { // it was set and dropped since the vault's newest point
		if v.Credits == 0 {
			v.Points = slices.Delete(v.Points, i, i+1)
			return false
		}
		v.Credits--
	}
	v.Points[i].Mirrored = false
	v.store.restorePoints.unname(position)
	return true
}

// VaultPoint is a retained point with its content.
type VaultPoint struct {
	RetainedPoint
	Content *RestorePoint // must not be modified
	// Left is the running time until it expires, or negative if its time has not begun to run.
	Left time.Duration
}

// List returns the retained points, oldest first.
func (v *Vault) List() []VaultPoint {
	v.store.core.applying.Lock()
	defer v.store.core.applying.Unlock()
	var all []VaultPoint
	for _, point := range v.store.restorePoints.points {
		p := v.find(point.Position)
		if p == nil || point.Partial {
			continue
		}
		// A point expires with its own age, or with the whole vault once that has been idle, not following its replica,
		// for v.Keep. -1 means that neither time has begun to run.
		left := time.Duration(-1)
		if p.Ageing || v.Idle > 0 {
			left = max(0, v.Keep-max(p.Age, v.Idle))
		}
		all = append(all, VaultPoint{RetainedPoint: *p, Content: point, Left: left})
	}
	return all
}

// Clone makes a new store in dir from a retained point. The two share files.
func (v *Vault) Clone(ctx context.Context, position events.Position, dir string, id Identity) error {
	p := v.find(position)
	if p == nil {
		return fault.New(fault.NotFound, "%w %v", ErrNoRestorePoint, position)
	}
	f, err := v.store.Fork(dir, id, position, position)
	if err != nil {
		return err
	}
	// FinishReplay fails for a point from the middle of a restore. A primary could make all later points unusable by
	// beginning a restore and never ending it. So the unfinished restores are dropped from the clone first.
	f.store.jobs.set(slices.DeleteFunc(f.store.jobs.open(), Job.Restores))
	if err = f.FinishReplay(); err == nil {
		err = f.Install(ctx, cmp.Or(p.Time, events.InstantOf(time.Now())))
	}
	return errors.Join(err, f.Discard())
}

// gather adds the vault's metadata, its vaultRecord, to a checkpoint if the metadata has changed. v may be nil. The
// caller holds core.applying.
func (v *Vault) gather(c *commit) {
	if v == nil || !v.stale {
		return
	}
	record := v.vaultRecord
	record.Points = slices.Clone(v.Points)
	record.Written = maps.Clone(v.Written)
	v.stale = false
	c.vault = func(tx *bbolt.Tx) error { return putJSON(tx, bucketMain, []byte(keyVault), record) }
}

// loadVault reads the record of a vault, if the store is one.
func (st *Store) loadVault(tx *bbolt.Tx) error {
	if tx.Bucket([]byte(bucketMain)).Get([]byte(keyVault)) == nil {
		return nil
	}
	st.setVault(&Vault{store: st})
	if err := readJSON(tx, keyVault, &st.Vault().vaultRecord); err != nil {
		return fmt.Errorf("the retained points: %w", err)
	}
	return nil
}
