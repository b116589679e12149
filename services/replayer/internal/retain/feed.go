package retain

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/internal/store/applier"
	"tidemark/internal/stream/bus"
	"tidemark/services/replayer/internal/config"
	"tidemark/services/replayer/internal/follow"
)

const (
	// A vault applies about stepBytes of the journal at once, and at most checkpointBytes between two checkpoints.
	stepBytes       = 8 << 20
	checkpointBytes = 64 << 20
	// tightStepBytes replaces both while space is short.
	tightStepBytes = 1 << 20
	// failuresMax is how often in a row a vault's store may fail before a new vault takes its place.
	failuresMax = 5
	// roundInterval is the pause after a round that had little to do.
	roundInterval = time.Second
	// gatherBytes is how much of the journal is worth a round at once. Less waits: see [feeder.gather].
	gatherBytes = 1 << 20
	// retryDelayMax bounds the backoff after a failure.
	retryDelayMax = time.Minute
	// repairTimeout is how long a new vault waits for the repair of its replica.
	repairTimeout = time.Minute
	// lastRoundTimeout bounds the round with which a vault catches up before its replica is closed.
	lastRoundTimeout = 2 * time.Second
)

var (
	// errEnded means that the replica's history, or what the journal has of it, does not continue a vault.
	errEnded = errors.New("the journal does not continue the vault")
	// errEnough ends the reading of the journal.
	errEnough = errors.New("enough was read")
)

// Follow keeps the newest vault of an open replica up to date with the replica's journal, until ctx ends. It does so
// only while the directory's settings ask for its past to be retained. dating tells the time of the replica's data.
func (m *Manager) Follow(ctx context.Context, dir *follow.Directory, own *follow.Copy, dating func() store.Dating) {
	for ctx.Err() == nil {
		changed := m.settings.Changed()
		if dir.Settings().Retain <= 0 {
			wait.Receive(ctx, changed)
			continue
		}
		retaining, stop := dir.Until(ctx, func(s config.Settings) bool { return s.Retain <= 0 })
		f := &feeder{manager: m, dir: dir, replica: own.Copy, dating: dating}
		f.run(retaining, own)
		stop()
	}
}

// feeder feeds the vaults of one open replica.
type feeder struct {
	manager *Manager
	dir     *follow.Directory
	replica *host.Copy
	dating  func() store.Dating

	vault *vault // nil if a new one is needed
	// next is the sequence of the message that continues the mark at. It is zero if it must be searched for.
	next uint64
	at   events.Mark
	redo events.Position // up to here the vault replays what it may have applied before a crash
	// since is when the vault last had all that the replica had applied. Later messages have arrived after that.
	since    time.Time
	arrivals []arrival // what the replica has applied since then, oldest first
	failures int       // of the vault's store, since its last good round
}

// arrival is a position that the replica had applied at some time.
type arrival struct {
	position events.Position
	at       time.Time
}

// firstArrived dates the first messages of step, a list of journal messages that a vault is about to apply. It returns
// how many leading messages reached the replica in the same period, and the bounds of that period. arrivals has samples
// of how far the replica had come at which time, oldest first. All messages arrived between since and now.
func firstArrived(step []events.JournalMessage, arrivals []arrival, since, now time.Time) (n int, from, to time.Time) {
	for _, a := range arrivals {
		for n < len(step) && step[n].Ends().Position <= a.position {
			n++
		}
		if n > 0 {
			return n, since, a.at
		}
		since = a.at
	}
	return len(step), since, now
}

func (f *feeder) update(change func(*directory)) { f.manager.update(f.dir.ID, change) }

// run keeps the replica's newest vault up to date with the journal until ctx ends. It retries after a failure. If the
// journal no longer continues the vault, or the vault's store keeps failing, it starts a new vault.
func (f *feeder) run(ctx context.Context, own *follow.Copy) {
	f.update(func(d *directory) {
		d.replica = f.replica
		d.dating = f.dating
		d.needed = 0
		if len(d.vaults) > 0 {
			f.vault = d.vaults[len(d.vaults)-1]
		}
	})
	defer f.update(func(d *directory) {
		// A feeder that stops late must not clear the state of a newer feeder, which follows the reopened replica.
		if d.replica == f.replica {
			d.replica = nil
			d.active = false
			d.starved = nil
			d.stalled = nil
		}
	})
	if !f.awaitConsistent(ctx, own) {
		return
	}

	f.since = time.Now()
	backoff := wait.Backoff{First: roundInterval, Max: retryDelayMax}
	for ctx.Err() == nil {
		began := time.Now()
		err := f.follow(ctx)
		if time.Since(began) > retryDelayMax {
			backoff.Reset()
		}
		if errors.As(err, new(storeError)) && !errors.Is(diskspace.WrapFull(err, ""), diskspace.ErrFull) {
			f.failures++
		}
		vaultEnded := errors.Is(err, errEnded) || errors.Is(err, errNoPoints) || errors.Is(err, errClosed)
		switch {
		case ctx.Err() != nil:
		case f.vault != nil && (vaultEnded || f.failures >= failuresMax):
			f.dir.Log.Info("later points go to a new vault", "vault", f.vault.number, "reason", err)
			f.vault = nil
			f.update(func(d *directory) { d.active = false })
		default:
			f.dir.Log.Error("no new points are retained", "error", err)
			f.update(func(d *directory) {
				d.active = false
				d.stalled = err
			})
			wait.Sleep(ctx, backoff.Next())
		}
	}

	// The vault catches up once more, because the next opening may replace the journal.
	if f.vault != nil && f.dir.Settings().Retain > 0 {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lastRoundTimeout)
		defer cancel()
		_, _ = f.round(ctx, f.vault) // if it fails, the vault continues from its checkpoint
	}
}

// awaitConsistent waits until the replica shows a state that the primary once had. It reports false if ctx ends first.
func (f *feeder) awaitConsistent(ctx context.Context, own *follow.Copy) bool {
	// No existing vault can continue from a copy that a first sync is still filling. So the vaults need none of the
	// journal, which would otherwise pile up during the sync. applier.Everything lets all of it be trimmed.
	if !own.Store.Complete() {
		f.update(func(d *directory) { d.needed = applier.Everything })
	}
	backoff := wait.Backoff{First: settleInterval, Max: roundInterval}
	for !own.Consistent() {
		if !wait.Sleep(ctx, backoff.Next()) {
			return false
		}
	}
	return true
}

// follow keeps the vault up to date with the replica, until ctx ends or an error occurs. If there is no vault, it first
// makes one by copying the replica.
func (f *feeder) follow(ctx context.Context) error {
	if f.vault == nil {
		if err := f.fill(ctx); err != nil {
			f.update(func(d *directory) {
				// The journal is needed only after the position d.needed, and Everything is the highest position. So without a
				// vault, no entry is needed, and everything may be trimmed.
				d.needed = applier.Everything
				d.starved = nil
			})
			return fmt.Errorf("copy the replica into a new vault: %w", err)
		}
	}
	for {
		if err := f.roundAndRest(ctx); err != nil {
			return err
		}
	}
}

// roundAndRest brings the vault up to date with the replica once (a round), checks the vault for damage, and waits
// until there is reason for the next round.
func (f *feeder) roundAndRest(ctx context.Context) error {
	watch := f.replica.Store.Watch(nil)
	defer watch.Stop()
	changed := f.replica.Applier.Changed()
	repaired := f.replica.Repairs.Changed()
	scrubs, scrubChanged := f.dir.Scrubs.Jobs()
	bytes, err := f.round(ctx, f.vault)
	if err != nil {
		return err
	}
	f.failures = 0

	damage, err := f.damage()
	if err != nil {
		return err
	}
	scrubbing := slices.ContainsFunc(scrubs, func(j api.Job) bool { return j.Ending == "" })
	// A correction of the replica's bytes starts a new vault. Wait until the scrub ends, because it may correct more.
	if !scrubbing {
		if err := f.checkCorrections(); err != nil {
			return err
		}
	}
	f.update(func(d *directory) {
		d.active = true
		d.stalled = damage
	})

	if bytes >= stepBytes { // the round had much to do, so the next follows at once
		return nil
	}
	pause := roundInterval
	// The applier signals a change already when it logs entries. A round may thus come before they are applied, and find
	// nothing to do.
	if bytes == 0 {
		pause = settleInterval
	}
	if !wait.Sleep(ctx, pause) {
		return ctx.Err()
	}
	if !wait.Fired(changed) {
		select {
		case <-changed:
		case <-repaired:
		case <-scrubChanged:
		case <-ctx.Done():
			return ctx.Err()
		}
		f.since = time.Now()
	}
	urgent := func() bool { return watch.Operated() || wait.Fired(repaired) || wait.Fired(scrubChanged) }
	return f.gather(ctx, urgent)
}

// gather delays the next update of the vault while only a few new writes wait, because each update ends with a
// checkpoint, which would write many times as much as those writes. It returns when more data waits, space is short,
// urgent reports true, or a listing waits for the vault. At the latest, it returns half a tick (the interval at which
// vaults age) after the last update.
//
// Meanwhile it samples when the writes arrive, so that the delay does not make the times of retained points less exact.
func (f *feeder) gather(ctx context.Context, urgent func() bool) error {
	for {
		applied := f.replica.Store.Applied()
		now := time.Now()
		_, tick := intervals(f.dir.Settings().Retain)
		little := applied.Position > f.at.Position && applied.Bytes < f.at.Bytes+gatherBytes
		overdue := now.Sub(f.since)+roundInterval > tick/2
		if !little || overdue || f.tight() || urgent() {
			return nil
		}
		f.arrivals = append(f.arrivals, arrival{applied.Position, now})
		select {
		case <-time.After(roundInterval):
		case <-f.manager.state(f.dir.ID).awaited:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// checkCorrections returns errEnded, so that a new vault is started, if a repair has replaced bytes of the replica
// since this vault was copied from it. The vault may hold the wrong bytes. They are not corrected in place, because the
// primary has a vote on what the right bytes are, and it must have no way to change a retained point.
func (f *feeder) checkCorrections() error {
	var filled events.Instant
	err := f.vault.use(func(st *store.Store) error {
		filled = st.Integrity().Corrected()
		return nil
	})
	if err == nil && f.replica.Store.Integrity().Corrected() > filled {
		return fmt.Errorf("%w: a repair has replaced bytes of the replica that it may have copied", errEnded)
	}
	return err
}

// damageOf returns an error if retained points from the store st would lack data, because it has a quarantined image or
// bad blocks.
func damageOf(st *store.Store) error {
	if err := st.CheckIntact(); err != nil {
		return fmt.Errorf("no new points can be set: %w", err)
	}
	if len(st.Integrity().Damaged()) > 0 {
		return errors.New("they have bad blocks, and so has the replica: a new vault follows once that is repaired")
	}
	return nil
}

// damage checks the vault for quarantined images and bad blocks. If the replica is in a better state, err is errEnded,
// so that a new vault is copied from the replica. If the replica is damaged too, a new vault would not help, and the
// first result describes the damage for the status.
func (f *feeder) damage() (damage, err error) {
	err = f.vault.use(func(st *store.Store) error {
		damage = damageOf(st)
		return nil
	})
	if damage == nil {
		return nil, err
	}
	replicaIsBetter := damageOf(f.replica.Store) == nil
	if !replicaIsBetter && errors.Is(damage, store.ErrQuarantined) {
		replicaIsBetter = f.replica.Store.CheckIntact() == nil
	}
	if replicaIsBetter {
		return nil, fmt.Errorf("%w: %w", errEnded, damage)
	}
	return damage, err
}

// fill makes a new vault by copying the replica, and gives the vault its first retained point. It begins only if the
// disk has space for the whole copy. After a failure, the partial vault is deleted.
func (f *feeder) fill(ctx context.Context) (err error) {
	if err := f.dir.Service.Space.FitsBackground(f.replica.Store.Compactor().Used()); err != nil {
		return err
	}
	v, err := f.create()
	if err != nil {
		return err
	}
	f.update(func(d *directory) {
		d.needed = 0 // keep the whole journal until the new vault has a checkpoint
		d.stalled = nil
	})
	f.next = 0
	f.since = time.Now()
	f.arrivals = nil
	f.failures = 0

	if err := f.copyReplica(ctx, v); err != nil {
		return errors.Join(err, v.destroy(ctx))
	}
	keep := f.dir.Settings().Retain
	if keep <= 0 { // retention was turned off meanwhile
		return errors.Join(context.Canceled, v.destroy(ctx))
	}
	if err := v.store.BecomeVault(keep, events.InstantOf(time.Now())); err != nil { // this commits the vault
		return errors.Join(err, v.destroy(ctx))
	}
	f.vault = v
	f.manager.add(f.dir.ID, v)
	return nil
}

// copyReplica copies the replica into the empty store of v, and replays the journal until that store is consistent.
func (f *feeder) copyReplica(ctx context.Context, v *vault) error {
	if err := v.store.FillFrom(ctx, f.replica.Store, f.charge); err != nil {
		return err
	}
	for !v.store.Consistent() {
		if _, err := f.round(ctx, v); err != nil {
			return err
		}
	}
	if err := f.repairReplica(ctx, v.store.Integrity().Damaged()); err != nil {
		return err
	}
	return recordReach(v.store, v.store.Applied().Position)
}

// create makes the empty store of a new vault, with the next free number. If the folder for a number already has a
// store, as after restoring a backup of the disk, that store is adopted as an existing vault and the next number is
// tried.
func (f *feeder) create() (*vault, error) {
	number := uint32(1)
	if all := f.manager.state(f.dir.ID).vaults; len(all) > 0 {
		number = all[len(all)-1].number + 1
	}
	service := f.dir.Service
	for ; ; number++ {
		v := f.manager.newVault(f.dir.ID, number)
		st, err := store.Create(service.FS, v.folder, store.Identity{Directory: f.dir.ID, Name: f.dir.Name})
		switch {
		case errors.Is(err, store.ErrExists), errors.Is(err, store.ErrLost):
			f.manager.add(f.dir.ID, v)
		case err != nil:
			return nil, err
		default:
			st.Compactor().KeepWithin(service.Space)
			service.WatchFiles(st)
			v.store = st
			return v, nil
		}
	}
}

// repairReplica asks the replica to repair the bad blocks (copied) that a new vault has just copied from it. If the
// replica has no damage afterwards, it returns an error, so that the vault is copied again without bad blocks. If
// damage remains, it returns nil, because a vault with bad blocks is better than none.
func (f *feeder) repairReplica(ctx context.Context, copied []store.Damage) error {
	var found []store.Damage
	for _, d := range copied {
		damage, err := f.replica.Store.Integrity().Recheck(d.Layer, d.Index, d.Blocks)
		if err != nil {
			return err
		}
		found = append(found, damage...)
	}
	if len(found) > 0 && f.replica.Repairs != nil {
		ctx, cancel := context.WithTimeout(ctx, repairTimeout)
		defer cancel()
		_, _ = f.replica.Repairs.Repair(ctx, found...) // the store shows what is left
	}
	if len(copied) > 0 && damageOf(f.replica.Store) == nil {
		return errors.New("the replica had bad blocks, which are repaired by now")
	}
	return nil
}

// charge accounts for bytes that a vault is about to write, or returns [bus.ErrFull].
func (f *feeder) charge(bytes uint64) error {
	err := f.dir.Service.Space.FitsBackground(bytes)
	if err == nil {
		f.dir.Service.Space.Wrote(int(bytes))
	}
	return err
}

// tight reports whether replication stops for lack of space, or is about to.
func (f *feeder) tight() bool { return f.dir.Service.Space.FitsBackground(stepBytes) != nil }

// awaitSpace waits until the disk has space for a vault in use to write the given bytes, and accounts for them. The
// vault may fill the disk further than replication may. The reason is that the journal may hold the space that both are
// waiting for, and the journal is trimmed only as far as the vault has come. While the vault waits, replication waits
// too.
func (f *feeder) awaitSpace(ctx context.Context, bytes int) error {
	disks := f.dir.Service.Space
	for {
		// The bytes count against the disk only during the check.
		account := disks.Account()
		account.Set(int64(bytes))
		full := disks.Check(diskspace.Data)
		account.Set(0)
		f.update(func(d *directory) { d.starved = full })
		if full == nil {
			disks.Wrote(bytes)
			return nil
		}
		f.replica.Applier.RequestTrim()
		if !wait.Sleep(ctx, roundInterval) {
			return ctx.Err()
		}
	}
}

// round applies to a vault what the replica has applied by now, and returns how many bytes of the journal that is.
func (f *feeder) round(ctx context.Context, v *vault) (bytes int, err error) {
	began := time.Now()
	target := f.replica.Store.Applied()
	for reached := false; !reached; {
		if err := f.seek(ctx, v, target); err != nil {
			return 0, err
		}
		if !f.at.Same(target) {
			read, err := f.read(ctx, v, target)
			if err != nil {
				return 0, err
			}
			bytes += read
		}
		if reached, err = f.commit(ctx, v, target); err != nil {
			return 0, err
		}
		if f.tight() {
			f.replica.Applier.RequestTrim()
		}
	}
	f.since = began
	f.arrivals = nil
	return bytes, nil
}

// commit checkpoints the vault v, which lets the journal be trimmed up to the vault's position. It reports whether the
// vault has reached target, the replica's applied mark.
func (f *feeder) commit(ctx context.Context, v *vault, target events.Mark) (reached bool, err error) {
	err = v.use(func(st *store.Store) error {
		reached = st.Applied().Same(target)
		if reached { // the vault is never ahead of the replica, so it has replayed all that it had before a crash
			st.FinishRecovery()
		}
		// The recovery can also end before target, at the furthest position that the vault recorded before the crash.
		finishRecovery(st)
		committed, err := st.Checkpoint(context.WithoutCancel(ctx))
		if err == nil {
			f.update(func(d *directory) { d.needed = committed.Position })
		}
		return err
	})
	return reached, err
}

// seek finds the journal message with which the vault v continues, and stores its sequence in f.next and the vault's
// mark in f.at. It returns errEnded if the journal cannot lead the vault to target, the replica's applied mark, or if
// the vault is corrupt.
func (f *feeder) seek(ctx context.Context, v *vault, target events.Mark) error {
	var at events.Mark
	err := v.use(func(st *store.Store) error {
		at = st.Applied()
		f.redo = 0 // after a crash, the position up to which the vault must replay
		if st.Recovering() {
			f.redo, _ = reach(st)
		}
		return nil
	})
	if !at.Same(f.at) {
		f.at = at
		f.next = 0
	}
	switch {
	case fault.CodeOf(err) == fault.Corrupt:
		return fmt.Errorf("%w: %w", errEnded, err)
	case err != nil, at.Same(target):
		return err
	case at.Position >= target.Position:
		return fmt.Errorf("%w: it is at %v, the replica at %v", errEnded, at.Position, target.Position)
	case f.next == 0: // the sequence is not known
		f.next, err = applier.Find(ctx, f.replica.Journal, at)
	}
	if err == nil && f.next > f.replica.Applier.LastSequence() { // the journal has begun again
		err = applier.ErrTrimmed
	}
	if errors.Is(err, applier.ErrTrimmed) || errors.Is(err, applier.ErrDiverged) {
		return fmt.Errorf("%w: %w", errEnded, err)
	}
	return err
}

// read reads journal messages from the vault's position on, and applies them to the vault v in steps of several
// messages. It stops at target, or earlier when a checkpoint is due: after about checkpointBytes, or after one step if
// disk space is short. It returns the size of the messages.
func (f *feeder) read(ctx context.Context, v *vault, target events.Mark) (bytes int, err error) {
	var step []events.JournalMessage // the messages that are read and not applied yet
	cost := 0                        // the bytes that they may take in the vault
	end := f.at
	tight := f.tight()
	err = f.replica.Journal.ReadTo(ctx, f.next, f.replica.Applier.LastSequence(), func(stored bus.Message) error {
		m, err := events.DecodeJournal(stored.Data)
		if err != nil || !m.Follows(end) {
			return errors.Join(fmt.Errorf("%w at message %d", errEnded, stored.Sequence), err)
		}
		step = append(step, m)
		bytes += len(stored.Data)
		end = m.Ends()
		cost += len(stored.Data)
		batch, isBatch := m.(*events.Batch)
		if isBatch {
			cost += f.growth(v, batch)
		}

		// A step ends at target, and at f.redo, where the replay after a crash is complete. Otherwise it ends when it is
		// large enough and not in the middle of a run.
		last := end.Position >= target.Position || end.Position == f.redo
		large := cost >= stepBytes || (tight && cost >= tightStepBytes)
		if !last {
			insideRun := isBatch && batch.Open()
			if insideRun || !large {
				return nil
			}
		}

		if err := f.apply(ctx, v, step, stored.Sequence, cost); err != nil {
			return err
		}
		step = nil
		cost = 0
		f.at = end
		f.next = stored.Sequence + 1
		tight = f.tight()
		if last || tight || bytes >= checkpointBytes {
			return errEnough
		}
		return nil
	})
	switch {
	case errors.Is(err, errEnough):
		return bytes, nil
	case err == nil:
		return 0, fmt.Errorf("%w: it ends at %v", errEnded, end.Position)
	}
	// Make the next round search the journal again. That shows whether the journal still continues the vault.
	f.next = 0
	return 0, err
}

// apply applies step, a list of consecutive journal messages, to the vault v. sequence is the journal sequence of the
// last message. bytes is how much disk space the step may take in the vault, which apply obtains first.
func (f *feeder) apply(ctx context.Context, v *vault, step []events.JournalMessage, sequence uint64, bytes int) (err error) {
	end := step[len(step)-1].Ends().Position
	switch {
	case v != f.vault:
		// The vault is still being filled. It fails if space is short, because waiting would make replication wait too.
		err = f.charge(uint64(bytes))
	case end > f.redo: // a step that is replayed after a crash has got its space before
		err = f.awaitSpace(ctx, bytes)
	}
	if err != nil {
		return err
	}
	dating := f.dating()
	err = v.use(func(st *store.Store) error {
		if err := recordReach(st, end); err != nil {
			return err
		}
		if st.Vault() == nil { // it is being filled
			return st.ApplyRun(step, sequence)
		}
		for len(step) > 0 {
			n, from, to := firstArrived(step, f.arrivals, f.since, time.Now())
			last := sequence - uint64(len(step)-n)
			if err := st.Vault().Apply(step[:n], last, events.InstantOf(from), events.InstantOf(to), dating); err != nil {
				return err
			}
			step = step[n:]
		}
		return nil
	})
	// The replica has applied these messages. If the vault rejects them, the two have different histories.
	if store.Rejects(err) {
		return fmt.Errorf("%w: %w", errEnded, err)
	}
	return err
}

// growth returns what a batch adds to a vault beyond its own size. Even the smallest write may take a whole block.
func (f *feeder) growth(v *vault, b *events.Batch) (bytes int) {
	_ = v.use(func(st *store.Store) error { // if it cannot be opened, applying fails too
		bytes = len(b.Entries)*store.BlockSize + st.Growth(b.Entries...)
		return nil
	})
	return bytes
}
