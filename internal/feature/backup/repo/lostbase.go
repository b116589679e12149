package repo

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
)

// lostBases is a set of lost bases. A base is the whole backup on which the segments of a continuous backup build. It
// is lost if its segments exist, but its head is missing although it was not removed. The key is the end of the base's
// ID (see [runOf]), and the value is the time of its first segment.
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

// findLostBases finds the continuous backups whose segments (uploads of changes) exist, but whose base (whole backup)
// has vanished without a record of its removal. It considers only the bases whose run, the end of their ID, begins with
// prefix.
//
// A base is committed before its segments are stored, and its removal is recorded before it is deleted. So
// findLostBases lists segments, bases and removals in that order, and a base that is created or removed meanwhile never
// seems lost.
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
	for run := range lost {
		if foreign, err := r.isForeign(ctx, run); err != nil {
			return nil, err
		} else if foreign {
			delete(lost, run)
		}
	}
	return lost, nil
}

// isForeign reports whether all segments of a base were made for another repository. A writer stores such segments until
// it notices that its bucket was replaced. They show no loss here, and a prune deletes them. A segment with a damaged
// header looks the same, so the base's lists of chunks count too.
func (r *Repository) isForeign(ctx context.Context, run string) (bool, error) {
	for _, prefix := range []string{segmentsFolder + run, listsFolder + run + "-"} {
		all, err := names(ctx, r.storage, prefix)
		if err != nil {
			return false, err
		}
		for _, name := range all {
			switch _, err := r.get(ctx, name, nil); {
			case errors.Is(err, errOtherKey):
			case err == nil || IsLost(err):
				return false, nil
			default:
				return false, err
			}
		}
	}
	return r.Current(ctx) // otherwise it may be this key that is foreign
}

// IsLostBase reports whether only segments show that the backup has existed. Its Gap says so, and its time is a segment's.
func (l Listed) IsLostBase() bool { return l.State == Unreadable && l.Gap != "" }

// WhyUnreadable returns the cause of the state [Unreadable].
func (l Listed) WhyUnreadable() string { return cmp.Or(l.Gap, "its head is unreadable") }

// IsStillLost reports whether the base (whole backup) of a continuous backup is still missing: it has been neither put
// back nor removed on purpose.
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

// listWithLost returns the backups of a directory, or all if directory is empty, oldest first. It adds an unreadable
// entry for each lost base: a whole backup that has vanished, although segments of changes still build on it. requests
// is the most backups that are read at a time.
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

// withoutBase returns the result of [Repository.Get] for an ID whose whole backup (its base) is not in the repository.
// run is the end of that base's ID. If the base is lost, which means that segments still build on it, the error says so
// and the result names the base. Otherwise the error says that there is no such backup.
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

// CheckTip is [Repository.CheckHead] for the object that has committed a moment. A copy of the repository that is older
// than the moment lacks it.
func (r *Repository) CheckTip(ctx context.Context, tip Tip) error {
	if tip.Segments() == 0 {
		return r.CheckHead(ctx, tip.Base.ID)
	}
	_, err := r.get(ctx, tip.at.name(), nil)
	return err
}
