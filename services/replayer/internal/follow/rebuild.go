package follow

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"tidemark/events"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/store"
	"tidemark/internal/store/lineage"
)

// Donor is the old copy that a resync replaces. Data that it already has is not transferred. A nil Donor has no data.
type Donor struct {
	Store *store.Store // nil if it cannot be opened
	// Intact is set if the files match their object versions. Otherwise blocks are reused only if their digests match.
	Intact bool
	// Outdated is set if the copy merely missed the progress of another node. No data is discarded on purpose then, so any
	// source of a first sync will do.
	Outdated bool
	// Automatic is set if no operator requested the resync, so the copy must have nothing that its primary lacks.
	Automatic bool
	// LacksRestorePoint is set if the copy cannot apply a restore, so that only a resync lets it continue.
	LacksRestorePoint bool
	// A version identifies an object's content only if it is after trustedAfter and not after common, the end of the
	// history that donor and source share.
	common, trustedAfter events.Position
}

// Applied returns the mark up to which the donor, the old copy that a resync replaces, has applied the journal. It is
// zero unless the donor is a complete copy.
func (d *Donor) Applied() events.Mark {
	if d == nil || d.Store == nil || !d.Store.Complete() {
		return events.Mark{}
	}
	return d.Store.Applied()
}

// setTrustedRange determines the range of object versions for which an equal version means equal content in the donor
// (the old copy that a resync replaces) and in the source, whose history is given. Objects with such versions need not
// be transferred.
//
// The range stays empty if the donor's files may contain parts of changes that its versions do not show: after a crash,
// during a first sync, or in a quarantined image.
func (d *Donor) setTrustedRange(source lineage.History) {
	if d == nil || d.Store == nil {
		return
	}
	if !d.Store.Recovering() && d.Store.Complete() && d.Store.CheckIntact() == nil {
		d.trustedAfter, d.common = lineage.ExactVersions(host.HistoryOf(d.Store), source)
	}
}

// trusts reports whether a version identifies the same content in the donor and in the source.
func (d *Donor) trusts(version events.Position) bool {
	return d != nil && d.trustedAfter < version && version <= d.common
}

// AcceptsAnySource reports whether the source need not be primary, because the donor only needs a later state of its
// own history. [Donor.CheckCoveredBy] ensures that the source has one.
func (d *Donor) AcceptsAnySource() bool { return d.LacksRestorePoint && d.Automatic }

// VersionsReliable reports whether the donor is open and its files match their object versions.
func (d *Donor) VersionsReliable() bool { return d != nil && d.Store != nil && d.Intact }

// has reports whether the donor (the old copy that a resync replaces) already has the object id exactly as the source
// has it. The source describes that object at index i of page, a part of its list of objects. No data is compared:
// within the history that both copies share, equal versions have equal content.
func (d *Donor) has(id objectID, page api.SyncObjectsReply, i int) bool {
	described := len(page.Versions) == len(page.Objects) && len(page.Bitmaps) == store.DigestSize*len(page.Objects)
	if !d.VersionsReliable() || !described {
		return false
	}
	fingerprint, err := d.Store.Reader().FingerprintObject(id.layer, id.index)
	if err != nil || !d.trusts(fingerprint.Version) {
		return false
	}
	sameVersion := uint64(fingerprint.Version) == page.Versions[i]
	return sameVersion && fingerprint.Bitmaps == store.Digest(page.Bitmaps[store.DigestSize*i:][:store.DigestSize])
}

// read reads an object from the donor (the old copy that a resync replaces), after [Donor.has] has found it equal to
// the source's object. That check still holds, because the donor applies no entry and merges no layer meanwhile.
func (d *Donor) read(missing missingObject) (store.ObjectCopy, error) {
	object, err := d.Store.Reader().CopyObject(missing.layer, missing.index, nil)
	object.AtLeast = missing.donorAt
	object.AtMost = max(missing.donorAt, object.Version)
	return object, err
}

// closestMatch returns the content of the donor (the old copy that a resync replaces) that most likely matches an
// object that is to be copied. Blocks that do match need not be transferred. The result is empty if there is no donor.
func (d *Donor) closestMatch(missing missingObject) (store.ObjectCopy, error) {
	if d == nil || d.Store == nil {
		return store.ObjectCopy{}, nil
	}
	object, err := d.Store.Reader().VisibleObject(missing.layerRecord, missing.index, nil)
	object.Data = slices.Clip(object.Data)
	return object, err
}

// CheckCoveredBy returns [ErrNotCovered] if the resync is automatic and other lacks a part of the donor's history.
func (d *Donor) CheckCoveredBy(other lineage.History) error {
	if !d.Automatic || other.Covers(host.HistoryOf(d.Store)) {
		return nil
	}
	return ErrNotCovered
}

// ErrNotCovered is why a copy does not resync automatically.
var ErrNotCovered = fmt.Errorf("it is not resynced automatically, because it may have writes that its primary lacks: %w", ErrIncomplete)

// ErrIncomplete means that a staging copy lacks data of the old copy, and must not replace it.
var ErrIncomplete = errors.New("the old copy stays")

// CheckReplacement returns [ErrIncomplete] if the staging copy must not replace the donor, the old copy of a resync.
// That is so if staging lacks an image that the donor shows. In an automatic resync, it is also so if staging lacks a
// part of the donor's history.
func (d *Donor) CheckReplacement(staging *store.Store) error {
	if d == nil || d.Store == nil {
		return nil
	}
	if err := staging.CheckReplaces(d.Store); err != nil {
		return fmt.Errorf("%w: %w", err, ErrIncomplete)
	}
	return d.CheckCoveredBy(host.HistoryOf(staging))
}

// Rebuild replaces the node's copy with a staging copy that is filled from a source. A resync and the rebuild of a
// standby share this procedure, and each supplies its own steps.
type Rebuild struct {
	// Open opens or creates the staging copy.
	Open func() (*store.Store, error)
	// Connect registers with a source, and returns a session that replicates from it into the staging copy.
	Connect func(ctx context.Context, staging *store.Store) (*Session, error)
	// CatchUp fills the staging copy and replays the journal into it. It returns [ErrCaughtUp] once the copy may be
	// swapped in. Any other result ends the attempt.
	CatchUp func(ctx context.Context, s *Session) error
	// Swap durably marks the staging copy as the replacement. The folders are exchanged at the next opening.
	Swap func(ctx context.Context, s *Session) error
}

// Run makes one attempt to fill the staging copy from a source and to mark it as the replacement of the node's copy.
// After a failure, the staging copy stays on disk, so that the next attempt can resume it.
func (r Rebuild) Run(ctx context.Context) (err error) {
	staging, err := r.Open()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, staging.Close()) }()
	s, err := r.Connect(ctx, staging)
	if err != nil {
		return err
	}
	defer s.Source.Leave()
	if err := r.CatchUp(ctx, s); !errors.Is(err, ErrCaughtUp) {
		return err
	}
	return r.Swap(ctx, s)
}
