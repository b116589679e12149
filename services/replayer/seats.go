package replayer

import (
	"context"
	"errors"
	"fmt"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/host"
	"tidemark/internal/proto/api"
	"tidemark/internal/store/applier"
)

// acquireCopy has the node keep a copy beside the owner's. It returns when the copy's condition is published.
func (s *Service) acquireCopy(ctx context.Context, r *events.AcquireRequested) (events.Mark, error) {
	if r.Role != events.Master && r.Role != events.Slave && !r.Role.Soft() {
		return events.Mark{}, fault.New(fault.Usage, "a copy cannot have the role %s", r.Role)
	}
	if f := s.followers.Get(r.Directory); f != nil { // a node has one folder, so one seat
		s.followers.Stop(f)
		s.shared.LetGo(r.Directory, f.dir.Name)
	}
	if k := s.keepers.Get(r.Directory); k != nil && k.dir.Tenure.Over() {
		s.keepers.Stop(k)
	}
	k := s.keepers.Start(r.Assignment, func() *keeper { return newKeeper(s.directory(host.NewDirectory(s.shared, r)), r.Role, s.standby) })
	if k.SetRole(r.Role); r.Role == events.SoftMaster {
		s.soft.start(r.Directory)
	}
	select {
	case <-k.Reported():
		return k.standing.marks().Applied, nil
	case <-k.dir.Ended():
		s.keepers.Stop(k)
		why := errors.Join(k.dir.Tenure.Check(ctx), k.Condition().cause)
		return events.Mark{}, fault.New(fault.CodeOf(why), "the copy of %s has ended: %v", k.dir.Name, why)
	case <-ctx.Done():
		return events.Mark{}, ctx.Err()
	}
}

// stopKeeper lets go of the seat of a copy, if the node has one, and returns how far that has come. It waits for
// one checkpoint, and for nobody else.
func (s *Service) stopKeeper(id events.DirectoryID) events.Mark {
	k := s.keepers.Get(id)
	if k == nil {
		return events.Mark{}
	}
	s.keepers.Stop(k)
	return k.standing.marks().Committed
}

// releaseCopy lets go of the seat of a copy. The journal goes on waiting for it, unless its files are removed.
func (s *Service) releaseCopy(ctx context.Context, r *events.ReleaseRequested) (events.Mark, error) {
	mark := s.stopKeeper(r.Directory)
	if !r.Remove {
		return mark, nil
	}
	// A copy that was given up while its node was dead is removed in an epoch that is fenced. That fence is for an
	// earlier incarnation: if it ended this one, the request would be made again to the next, without end.
	unheld := *s.shared
	unheld.Ended = nil
	dir := host.NewDirectory(&unheld, &events.AcquireRequested{Assignment: r.Assignment, Pool: r.Pool, Path: r.Path})
	if s.followers.Get(r.Directory) != nil {
		return mark, fault.New(fault.Busy, "the files of %s here are the owner's now", dir.Name)
	}
	if err := removeSpare(ctx, s.directory(dir), s.deps.Lost); err != nil {
		return mark, err
	}
	position := dir.Position(events.Slave, events.Mark{})
	position.State = events.ClientRemoved
	err := errors.Join(dir.Report(ctx, events.CopyAbsent, nil), dir.Tenure.Announce(ctx, position))
	if errors.Is(err, applier.ErrFenced) { // the journal must not wait for files that are gone, whoever says so
		_, err = s.deps.Bus.Publish(ctx, events.StreamPositions, &position)
	}
	if err != nil {
		return mark, fmt.Errorf("say that the copy of %s is removed: %w", dir.Name, err)
	}
	return mark, nil
}

// tendVacated dismisses copies until ctx ends. Any node may, because a directory can be left without any.
func (s *Service) tendVacated(ctx context.Context) error {
	for wait.Sleep(ctx, wait.Jitter(s.deps.Timeouts.Vacant)) {
		s.dismissVacated(ctx, time.Now())
	}
	return nil
}

// dismissVacated has journals forget the copies that have had no seat for long enough.
func (s *Service) dismissVacated(ctx context.Context, now time.Time) {
	for _, seat := range s.configured.vacatedBy(now.Add(-s.deps.Timeouts.Vacant)) {
		if err := s.shared.Clients.Dismiss(ctx, s.deps.Bus, seat.Directory, seat.Node); err != nil {
			s.deps.Log.Debug("a journal still waits for a copy without a seat", "error", err)
			return
		}
		s.configured.vacate(seat, false)
	}
}

// servedCopy returns the files in the seat of a copy, while they are served.
func (s *Service) servedCopy(id events.DirectoryID) (*host.Copy, error) {
	k := s.keepers.Get(id)
	if k == nil {
		return nil, fault.New(fault.NotReady, "this node has not been given its copy again")
	}
	own, err := k.served()
	if err != nil {
		return nil, err
	}
	return own.Copy, nil
}

// softLogs describes those of the node, by name where it has a copy.
func (s *Service) softLogs() []api.SoftLog {
	all := s.soft.logs()
	for i := range all {
		if k := s.keepers.Get(all[i].Directory); k != nil {
			all[i].Name = k.dir.Name.String()
		}
	}
	return all
}

// held returns all that the node exports.
func (s *Service) held() (all []host.Held) {
	for _, f := range s.followers.All() {
		all = append(all, f)
	}
	for _, k := range s.keepers.All() {
		all = append(all, k)
	}
	return all
}
