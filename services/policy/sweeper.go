package policy

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/base/wait"
	"tidemark/internal/stream/bus"
	"tidemark/services/policy/internal/state"
	"tidemark/services/policy/internal/statelog"
)

const (
	// sweptMax is how many directories one [events.PositionsSwept] names.
	sweptMax = 1024
	// sweepRetryDelay is the pause after a sweep has failed.
	sweepRetryDelay = time.Minute
)

// sweeper purges the records of removed directories from POSITIONS: commit positions, fences, measures and jobs.
//
// It waits until a snapshot of DIRECTORIES has dropped a directory. No node then has a copy of it any more, and its id
// is never used again, so its fences have nothing left to stop.
type sweeper struct {
	stateLog *statelog.Log
	bus      *bus.Bus
	log      *slog.Logger
	due      chan struct{}
}

// observe schedules a sweep at each snapshot of DIRECTORIES, including the one that the service starts with.
func (s *sweeper) observe(fact events.Fact) {
	if f, ok := fact.(*events.StreamSnapshot); ok && f.Stream == events.StreamDirectories {
		wait.Wake(s.due)
	}
}

// run sweeps whenever a sweep is due, until ctx ends. It repeats a sweep that has failed.
func (s *sweeper) run(ctx context.Context) {
	for wait.Receive(ctx, s.due) {
		for {
			err := s.sweep(ctx)
			if err == nil || ctx.Err() != nil {
				break
			}
			s.log.Warn("the records of removed directories are not purged; retrying", "error", err)
			wait.Sleep(ctx, sweepRetryDelay)
		}
	}
}

// sweep purges the messages of removed directories from the stream POSITIONS, once the state no longer knows those
// directories. It lists the stream's subjects before it reads the state. A directory is created before its first
// message, so with this order a new directory cannot be mistaken for a removed one.
func (s *sweeper) sweep(ctx context.Context) error {
	subjects, err := s.bus.Subjects(ctx, events.StreamPositions)
	if err != nil {
		return err
	}
	gone, err := statelog.Query(ctx, s.stateLog, func(st *state.State) (map[events.DirectoryID][]string, error) {
		return goneOf(st, subjects), nil
	})
	if err != nil {
		return err
	}

	for ids := range slices.Chunk(slices.Sorted(maps.Keys(gone)), sweptMax) {
		// A stream whose last message is missing would look damaged. So publish an announcement first, and purge only
		// messages before it.
		announced, err := s.bus.Publish(ctx, events.StreamPositions, &events.PositionsSwept{Directories: ids})
		if err != nil {
			return err
		}
		for _, id := range ids {
			for _, filter := range slices.Compact(gone[id]) {
				if err := s.bus.Sweep(ctx, events.StreamPositions, filter, announced); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// goneOf finds the subjects of the stream POSITIONS that belong to directories that the state no longer knows. It
// returns, by directory, the subject filters with which to purge them.
func goneOf(st *state.State, subjects []string) map[events.DirectoryID][]string {
	gone := map[events.DirectoryID][]string{}
	for _, subject := range subjects {
		id, filter := events.DirectoryOfRecord(subject)
		if id != "" && st.Directories[id] == nil && st.Forgotten[id] == nil {
			gone[id] = append(gone[id], filter)
		}
	}
	return gone
}
