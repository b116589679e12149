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
	"tidemark/services/replayer/internal/standby"
)

// acquireStandby starts a standby for the directory, or updates the role of the running one. Once the standby's
// condition is published, it returns the applied mark.
func (s *Service) acquireStandby(ctx context.Context, r *events.AcquireRequested) (events.Mark, error) {
	if r.Role != events.Master && r.Role != events.Slave && !r.Role.Soft() {
		return events.Mark{}, fault.New(fault.Usage, "a copy cannot have the role %s", r.Role)
	}
	if f := s.followers.Get(r.Directory); f != nil { // a node has one folder per directory, and so one seat
		s.followers.Stop(f)
		s.shared.Release(r.Directory, f.Dir.Name)
	}
	if sb := s.standbys.Get(r.Directory); sb != nil && (sb.Dir.Token.Revoked() || sb.Dir.Name.Path != r.Path) {
		s.standbys.Stop(sb)
	}
	sb := s.standbys.Start(r.Assignment, func() *standby.Standby {
		dir := s.directory(host.NewDirectory(s.shared, r))
		return standby.New(dir, r.Role, standby.Config{Links: s.links, Lanes: s.lanes, Soft: s.soft, Lost: s.deps.Lost})
	})
	sb.SetRole(r.Role)
	if r.Role == events.SoftMaster {
		s.soft.Start(r.Directory)
	}
	select {
	case <-sb.Reported():
		return sb.Status.Marks().Applied, nil
	case <-sb.Dir.Ended():
		s.standbys.Stop(sb)
		cause := errors.Join(sb.Dir.Token.Check(ctx), sb.Condition().Cause)
		return events.Mark{}, fault.New(fault.CodeOf(cause), "the copy of %s has ended: %v", sb.Dir.Name, cause)
	case <-ctx.Done():
		return events.Mark{}, ctx.Err()
	}
}

// stopStandby stops the directory's standby and returns its committed mark, or zero if there is no standby. It waits
// for one checkpoint, which makes the standby's files durable. It waits for no other node, so a dead owner cannot block
// a take-over.
func (s *Service) stopStandby(id events.DirectoryID) events.Mark {
	sb := s.standbys.Get(id)
	if sb == nil {
		return events.Mark{}
	}
	s.standbys.Stop(sb)
	return sb.Status.Marks().Committed
}

// releaseStandby stops the standby and returns its committed mark. With r.Remove it also deletes the files and
// unregisters the standby; otherwise the journal continues to wait for it.
func (s *Service) releaseStandby(ctx context.Context, r *events.ReleaseRequested) (events.Mark, error) {
	mark := s.stopStandby(r.Directory)
	if !r.Remove {
		return mark, nil
	}
	// If the standby lost its seat while its node was dead, the request has an epoch that is fenced. Meeting a fence
	// normally stops the service, through the channel Ended. But this fence is meant for an earlier run of the service.
	// If it stopped this run, the request would be repeated to the next run, forever. So the removal has no such channel.
	unfenced := *s.shared
	unfenced.Ended = nil
	dir := host.NewDirectory(&unfenced, &events.AcquireRequested{Assignment: r.Assignment, Pool: r.Pool, Path: r.Path})
	if s.followers.Get(r.Directory) != nil {
		return mark, fault.New(fault.Busy, "the files of %s here belong to the owner now", dir.Name)
	}
	if err := standby.Remove(ctx, s.directory(dir), s.deps.Lost); err != nil {
		return mark, err
	}

	position := dir.Position(events.Slave, events.Mark{})
	position.State = events.ClientRemoved
	err := errors.Join(dir.Report(ctx, host.Health{Condition: events.CopyAbsent}), dir.Token.Announce(ctx, position))
	// If this node is fenced, publish the removal past the fence. The journal must not wait for a copy that is deleted.
	if errors.Is(err, applier.ErrFenced) {
		_, err = s.deps.Bus.Publish(ctx, events.StreamPositions, &position)
	}
	if err != nil {
		return mark, fmt.Errorf("publish that the copy of %s is removed: %w", dir.Name, err)
	}
	return mark, nil
}

// dismissLoop periodically unregisters the standbys that have lost their seats from their journals, until ctx ends.
// Every node runs the loop for all directories, because a directory can be left without a host that could do so.
func (s *Service) dismissLoop(ctx context.Context) error {
	for wait.Sleep(ctx, wait.Jitter(s.deps.Timeouts.Vacant)) {
		s.dismissVacated(ctx, time.Now())
	}
	return nil
}

// dismissVacated unregisters each standby that has had no seat for Timeouts.Vacant from its directory's journal, so
// that the standby no longer delays trimming. After an error, it leaves the remaining standbys to the next call.
func (s *Service) dismissVacated(ctx context.Context, now time.Time) {
	for _, seat := range s.directories.VacatedBy(now.Add(-s.deps.Timeouts.Vacant)) {
		if err := s.shared.Followers.Dismiss(ctx, s.deps.Bus, seat.Directory, seat.Node); err != nil {
			s.deps.Log.Debug("a journal still waits for a copy without a seat", "error", err)
			return
		}
		s.directories.SetVacated(seat, false)
	}
}

// servedCopy returns the copy of the directory's standby, or an error while clients may not read it.
func (s *Service) servedCopy(id events.DirectoryID) (*host.Copy, error) {
	sb := s.standbys.Get(id)
	if sb == nil {
		return nil, fault.New(fault.NotReady, "this node has not been assigned its copy again yet")
	}
	own, err := sb.ServedCopy()
	if err != nil {
		return nil, err
	}
	return own.Copy, nil
}

// softLogs describes the node's soft logs, which hold the writes that its soft masters have accepted. It adds the
// directory's name if the node has a standby of it.
func (s *Service) softLogs() []api.SoftLog {
	all := s.soft.Logs()
	for i := range all {
		if sb := s.standbys.Get(all[i].Directory); sb != nil {
			all[i].Name = sb.Dir.Name.String()
		}
	}
	return all
}

// reportStandbys adds two things about each of the node's standbys to a report: the conflict images (writes that a
// resync discarded) that are kept next to its copy, and its damaged or repaired blocks.
func (s *Service) reportStandbys(to *api.Report) {
	for _, sb := range s.standbys.All() {
		sb.Kept().ReportAtStandby(sb.Directory(), to)
	}
	to.Standbys = map[events.DirectoryID]api.BadBlocks{}
	for d, blocks := range s.standbyBlocks {
		if blocks.NeedAttention() || blocks.RepairedBlocks > 0 {
			to.Standbys[d.ID] = blocks
		}
	}
}

// standbyBlocks yields the directory and the damaged blocks of each of the node's standbys.
func (s *Service) standbyBlocks(yield func(*host.Directory, api.BadBlocks) bool) {
	for _, sb := range s.standbys.All() {
		var open *host.Copy
		if own := sb.Status.Copy(); own != nil {
			open = own.Copy
		}
		if !yield(sb.Directory(), sb.Dir.BadBlocks(open)) {
			return
		}
	}
}

// exported returns all directories that the node exports.
func (s *Service) exported() (all []host.Hosted) {
	for _, f := range s.followers.All() {
		all = append(all, f)
	}
	for _, sb := range s.standbys.All() {
		all = append(all, sb)
	}
	return all
}
