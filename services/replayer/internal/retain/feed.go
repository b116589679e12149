package retain

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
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
	// roundInterval is the pause after a round that had little to do. It bounds the rate of checkpoints.
	roundInterval = time.Second
	// retryDelayMax bounds the backoff after a failure.
	retryDelayMax = time.Minute
	// lastRoundTimeout bounds the round with which a vault catches up before its replica is closed.
	lastRoundTimeout = 2 * time.Second
)

var (
	// errEnded means that the replica's history, or what the journal has of it, does not continue a vault.
	errEnded = errors.New("the journal does not continue the vault")
	// errEnough ends the reading of the journal.
	errEnough = errors.New("enough was read")
)

// Follow feeds the newest vault of an open replica, whenever that is to retain its past, until ctx ends.
func (m *Manager) Follow(ctx context.Context, dir *follow.Directory, own *follow.Copy) {
	for ctx.Err() == nil {
		if changed := m.settings.Changed(); dir.Settings().Retain <= 0 {
			select {
			case <-changed:
			case <-ctx.Done():
			}
			continue
		}
		retaining, stop := dir.Until(ctx, func(s config.Settings) bool { return s.Retain <= 0 })
		(&feeder{manager: m, dir: dir, replica: own.Copy}).run(retaining, own)
		stop()
	}
}

// feeder feeds the vaults of one open replica.
type feeder struct {
	manager *Manager
	dir     *follow.Directory
	replica *host.Copy

	vault *vault // nil if a new one is needed
	// next is the sequence of the message that continues the mark at. It is zero if it must be searched for.
	next uint64
	at   events.Mark
	// since is when the vault last had all that the replica had applied. Later messages have arrived after that.
	since time.Time
}

func (f *feeder) update(change func(*directory)) { f.manager.update(f.dir.ID, change) }

func (f *feeder) run(ctx context.Context, own *follow.Copy) {
	f.update(func(d *directory) {
		if d.replica, d.needed = f.replica, 0; len(d.vaults) > 0 {
			f.vault = d.vaults[len(d.vaults)-1]
		}
	})
	defer f.update(func(d *directory) {
		if d.replica == f.replica { // an abandoned follower may end after its successor has begun
			d.replica, d.active, d.starved, d.stalled = nil, false, nil, nil
		}
	})
	if !f.awaitConsistent(ctx, own) {
		return
	}
	f.since = time.Now()
	for backoff := (wait.Backoff{First: roundInterval, Max: retryDelayMax}); ctx.Err() == nil; {
		began := time.Now()
		err := f.follow(ctx)
		if time.Since(began) > retryDelayMax {
			backoff.Reset()
		}
		switch {
		case ctx.Err() != nil:
		case f.vault != nil && (errors.Is(err, errEnded) || errors.Is(err, errNoPoints) || errors.Is(err, errClosed)):
			f.dir.Log.Info("later points go to a new vault", "vault", f.vault.number, "reason", err)
			f.vault = nil
			f.update(func(d *directory) { d.active = false })
		default:
			f.dir.Log.Error("no new points are retained", "error", err)
			f.update(func(d *directory) { d.stalled = err })
			wait.Sleep(ctx, backoff.Next())
		}
	}
	if f.vault != nil && f.dir.Settings().Retain > 0 { // the next opening may replace the journal
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lastRoundTimeout)
		defer cancel()
		_, _ = f.round(ctx, f.vault) // if it fails, the vault continues from its checkpoint
	}
}

// awaitConsistent waits until the replica shows a state that the primary once had. It reports false if ctx ends first.
func (f *feeder) awaitConsistent(ctx context.Context, own *follow.Copy) bool {
	if !own.Store.Complete() { // no vault continues a first sync, whose journal must not pile up
		f.update(func(d *directory) { d.needed = applier.Everything })
	}
	for backoff := (wait.Backoff{First: settleInterval, Max: roundInterval}); !own.Consistent(); {
		if !wait.Sleep(ctx, backoff.Next()) {
			return false
		}
	}
	return true
}

// follow feeds the vault, which it first fills if there is none, until ctx ends or that fails.
func (f *feeder) follow(ctx context.Context) error {
	if f.vault == nil {
		if err := f.fill(ctx); err != nil {
			f.update(func(d *directory) { d.needed, d.starved = applier.Everything, nil })
			return fmt.Errorf("copy the replica into a new vault: %w", err)
		}
	}
	for {
		changed := f.replica.Applier.Changed()
		bytes, err := f.round(ctx, f.vault)
		if err != nil {
			return err
		}
		damage, err := f.damage()
		if err != nil {
			return err
		}
		f.update(func(d *directory) { d.active, d.stalled = true, damage })
		if bytes >= stepBytes {
			continue
		}
		pause := roundInterval
		if bytes == 0 { // the applier also changes when it merely logs
			pause = settleInterval
		}
		if !wait.Sleep(ctx, pause) {
			return ctx.Err()
		}
		if wait.Fired(changed) {
			continue
		}
		select {
		case <-changed:
			f.since = time.Now()
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// damage returns why the vault cannot set points. It ends a vault that lacks an image which the replica has.
func (f *feeder) damage() (damage, err error) {
	err = f.vault.use(func(st *store.Store) error {
		damage = st.CheckIntact()
		return nil
	})
	if damage != nil && f.replica.Store.CheckIntact() == nil {
		return nil, fmt.Errorf("%w: %w", errEnded, damage)
	}
	return damage, err
}

// fill makes a new vault, and gives it its first point. It begins only if the whole copy fits.
func (f *feeder) fill(ctx context.Context) (err error) {
	service, source, number := f.dir.Service, f.replica.Store, uint32(1)
	if err := service.Bus.FitsBackground(source.Compactor().Used()); err != nil {
		return err
	}
	f.update(func(d *directory) {
		if d.needed, d.stalled = 0, nil; len(d.vaults) > 0 {
			number = d.vaults[len(d.vaults)-1].number + 1
		}
	})
	v := f.manager.newVault(f.dir.ID, number)
	if v.store, err = store.Create(service.FS, v.folder, store.Identity{Directory: f.dir.ID, Name: f.dir.Name}); err == nil {
		v.store.Compactor().KeepWithin(service.Bus)
		f.next, f.since = 0, time.Now()
		err = v.store.FillFrom(ctx, source, f.charge)
	}
	for err == nil && !v.store.Consistent() {
		_, err = f.round(ctx, v)
	}
	if keep := f.dir.Settings().Retain; err == nil && keep > 0 {
		if err = v.store.BecomeVault(keep, events.InstantOf(time.Now())); err == nil { // this commits the vault
			f.vault = v
			f.manager.add(f.dir.ID, v)
			return nil
		}
	}
	return errors.Join(cmp.Or(err, context.Canceled), v.destroy(ctx))
}

// charge accounts for bytes that a vault is about to write, or returns [bus.ErrFull].
func (f *feeder) charge(bytes uint64) error {
	err := f.dir.Service.Bus.FitsBackground(bytes)
	if err == nil {
		f.dir.Service.Bus.Wrote(int(bytes))
	}
	return err
}

// awaitSpace is charge that waits. Replication waits meanwhile too, so that the vault gets the space that becomes free.
func (f *feeder) awaitSpace(ctx context.Context, bytes uint64) error {
	for {
		full := f.charge(bytes)
		if f.update(func(d *directory) { d.starved = full }); full == nil {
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
	began, target := time.Now(), f.replica.Store.Applied()
	for level := false; !level; {
		if err := f.seek(ctx, v, target); err != nil {
			return 0, err
		}
		if !f.at.Same(target) {
			read, err := f.read(ctx, v, target)
			if bytes += read; err != nil {
				return 0, err
			}
		}
		if level, err = f.commit(ctx, v, target); err != nil {
			return 0, err
		}
	}
	f.since = began
	return bytes, nil
}

// commit takes a checkpoint, after which the journal may be trimmed. It reports whether the vault has reached target.
func (f *feeder) commit(ctx context.Context, v *vault, target events.Mark) (level bool, err error) {
	err = v.use(func(st *store.Store) error {
		if level = st.Applied().Same(target); level { // before a crash it was not ahead of the replica either
			st.FinishRecovery()
		}
		committed, err := st.Checkpoint(context.WithoutCancel(ctx))
		if err == nil {
			f.update(func(d *directory) { d.needed = committed.Position })
		}
		return err
	})
	return level, err
}

// seek finds the vault's place in the journal. It returns errEnded if no messages lead from there to target.
func (f *feeder) seek(ctx context.Context, v *vault, target events.Mark) error {
	var at events.Mark
	err := v.use(func(st *store.Store) error {
		at = st.Applied()
		return nil
	})
	if !at.Same(f.at) {
		f.at, f.next = at, 0
	}
	switch {
	case fault.CodeOf(err) == fault.Corrupt:
		return fmt.Errorf("%w: %w", errEnded, err)
	case err != nil, at.Same(target):
		return err
	case at.Position >= target.Position:
		return fmt.Errorf("%w: it is at %v, the replica at %v", errEnded, at.Position, target.Position)
	case f.next == 0:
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

// read applies the messages up to target, or about checkpointBytes of them.
func (f *feeder) read(ctx context.Context, v *vault, target events.Mark) (bytes int, err error) {
	var step []events.JournalMessage
	applied, end := 0, f.at
	err = f.replica.Journal.ReadTo(ctx, f.next, f.replica.Applier.LastSequence(), func(stored bus.Message) error {
		m, err := events.DecodeJournal(stored.Data)
		if err != nil || !m.Follows(end) {
			return errors.Join(fmt.Errorf("%w at message %d", errEnded, stored.Sequence), err)
		}
		step, bytes, end = append(step, m), bytes+len(stored.Data), m.Ends()
		last := end.Position >= target.Position
		if b, ok := m.(*events.Batch); !last && (ok && b.Open() || bytes-applied < stepBytes) {
			return nil
		}
		if err := f.apply(ctx, v, step, stored.Sequence, bytes-applied); err != nil {
			return err
		}
		step, applied, f.at, f.next = nil, bytes, end, stored.Sequence+1
		if last || bytes >= checkpointBytes {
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
	f.next = 0 // the next round finds out whether the journal was cut
	return 0, err
}

// apply applies one step, whose messages have so many bytes.
func (f *feeder) apply(ctx context.Context, v *vault, step []events.JournalMessage, sequence uint64, bytes int) error {
	for _, m := range step {
		if b, ok := m.(*events.Batch); ok {
			bytes += f.growth(v, b)
		}
	}
	if err := f.awaitSpace(ctx, uint64(bytes)); err != nil {
		return err
	}
	err := v.use(func(st *store.Store) error {
		if st.Vault() == nil { // it is being filled
			return st.ApplyRun(step, sequence)
		}
		return st.Vault().Apply(step, sequence, events.InstantOf(f.since), events.InstantOf(time.Now()))
	})
	if store.Rejects(err) { // the replica has applied them, so it has another history
		return fmt.Errorf("%w: %w", errEnded, err)
	}
	return err
}

// growth returns what a batch adds to a vault beyond its own size.
func (f *feeder) growth(v *vault, b *events.Batch) (bytes int) {
	_ = v.use(func(st *store.Store) error { // if it cannot be opened, applying fails too
		bytes = st.Growth(b.Entries...)
		return nil
	})
	return bytes
}
