package repo

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// lostBases are those that have segments but no head, and were not removed. It has the time of each one's first segment,
// by run.
type lostBases map[string]events.Instant

// id returns what stands for the ID of a lost base. Only its end is that of the true ID.
func (l lostBases) id(run string) string { return l[run].Time().UTC().Format(timeLayout) + "-" + run }

func (l lostBases) has(run string) bool {
	_, ok := l[run]
	return ok
}

// HeadPattern matches the name of a lost base's head, given its ID or its run.
func HeadPattern(id string) string { return backupsFolder + "*-" + id[strings.IndexByte(id, '-')+1:] }

func lostHead(run string) error {
	return fault.New(fault.Corrupt, "a continuous backup has segments, but the head of their base, %s, is %w", HeadPattern(run), errMissing)
}

// findLostBases returns the lost bases whose runs begin with prefix. A head is stored before its segments, and the record
// of a removal before the head is deleted. So it lists segments, heads and records in that order.
func (r *Repository) findLostBases(ctx context.Context, prefix string) (lostBases, error) {
	lost := lostBases{}
	err := r.storage.List(ctx, segmentsFolder+prefix, func(name string) {
		s, ok := parseSegment(name)
		if !ok {
			return
		}
		if first := lost[s.run]; first == 0 || s.time < first {
			lost[s.run] = s.time
		}
	})
	if err != nil || len(lost) == 0 {
		return nil, err
	}
	ids, err := r.CommittedIDs(ctx)
	if err != nil {
		return nil, err
	}
	for _, id := range ids {
		delete(lost, runOf(id))
	}
	for run := range lost {
		if err := r.storage.List(ctx, removedFolder+run, func(string) { delete(lost, run) }); err != nil {
			return nil, err
		}
	}
	return lost, nil
}

// IsLostBase reports whether only segments show that the backup has existed. Its Gap says so, and its time is a segment's.
func (l Listed) IsLostBase() bool { return l.State == Unreadable && l.Gap != "" }

// WhyUnreadable returns the cause of the state [Unreadable].
func (l Listed) WhyUnreadable() string { return cmp.Or(l.Gap, "its head is unreadable") }

// IsStillLost reports whether a lost base has been neither put back nor removed. It lists its segments.
func (r *Repository) IsStillLost(ctx context.Context, id string) (bool, error) {
	if !IsID(id) {
		return false, nil
	}
	lost, err := r.findLostBases(ctx, runOf(id))
	return lost.has(runOf(id)), err
}

// ListWithLost is [Repository.List] with the lost bases that may be of the directory. It lists all their segments.
func (r *Repository) ListWithLost(ctx context.Context, directory string) ([]Listed, error) {
	return r.listWithLost(ctx, directory, requestsMax)
}

func (r *Repository) listWithLost(ctx context.Context, directory string, requests int) ([]Listed, error) {
	all, err := r.list(ctx, directory, requests)
	if err != nil {
		return nil, err
	}
	prefix := ""
	if directory != "" {
		prefix = directoryTag(directory)
	}
	lost, err := r.findLostBases(ctx, prefix)
	for _, run := range slices.Sorted(maps.Keys(lost)) {
		base := Backup{ID: lost.id(run), Time: lost[run], Gap: lostHead(run).Error()}
		all = append(all, Listed{Backup: base, State: Unreadable})
	}
	return ByTime(all), err
}

// withoutBase is the result of [Repository.Get] for an ID whose base has that run, and no head.
func (r *Repository) withoutBase(ctx context.Context, id, run string) (Backup, error) {
	lost, err := r.findLostBases(ctx, run)
	if !lost.has(run) {
		return Backup{}, cmp.Or(err, noBackup(id))
	}
	return Backup{Continuous: Continuous{Base: lost.id(run)}}, lostHead(run)
}

// CheckHead reads the head of a complete backup, with one request. [IsLost] matches its error if that is missing or damaged.
func (r *Repository) CheckHead(ctx context.Context, id string) error {
	_, err := r.getHead(ctx, backupsFolder+id, id)
	return err
}
