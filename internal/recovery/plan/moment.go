package plan

import (
	"context"
	"fmt"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/guest"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// markPrefix begins the name of the mark that keeps what a restore undoes.
const markPrefix = "before-restore-"

// moment is a point in a directory's history.
type moment struct {
	api.ResolvedPoint
	// last is the directory's latest restore, or zero.
	last api.Job
}

// reached reports whether the latest restore has gone back to the moment.
func (m moment) reached() bool {
	return m.last.Moment == m.Position && m.last.Ending == events.JobCompleted
}

func (m moment) restoring() bool { return m.last.ID != "" && m.last.Ending == "" }

// putBack restores a guest's directory to the point in time that the operator has given with --at. A mark, which is a
// named restore point, keeps the newer state.
//
// If the guest has already been started at this site, putBack restores nothing, so that the guest's new writes are
// never undone. A repeated command may mean another point in time by the same words, such as "10m ago". It then
// succeeds only if an earlier restore has reached that point.
func (m *Move) putBack(ctx context.Context, g *member) error {
	if g.hasRunHere() {
		if g.moment.reached() {
			return nil
		}
		return fault.New(fault.Busy, "not put back, because it has been started at this site: to go back all the same, shut it down, "+
			"use `restore`, and repeat this command without --at")
	}
	return m.Log.Do("restore", g.name.String(), func() error {
		mark, err := m.storage.restore(ctx, g.copy.Directory, m.At, m.Force)
		if mark != "" {
			m.leave(g, "a mark keeps the newer state; remove it when you no longer need that", hints.Here("mark", "list", g.name.String()))
		}
		if err != nil {
			return err
		}
		if now, err := m.storage.find(ctx, g.copy.Directory, m.At); err == nil { // look again: the replica may have lagged at the first lookup
			g.moment = now
		}
		if note := g.moment.ClockNote; note != "" {
			m.leave(g, note)
		}
		return nil
	})
}

// reportMoments adds to the report the point in time to which each started guest was restored. A guest that already
// runs here, but was not restored to the requested point, gets the state NotRestored.
func (m *Move) reportMoments(r *Report) {
	r.RestoredTo = map[string]api.ResolvedPoint{}
	for i, result := range r.Guests {
		g := m.member(result.Guest)
		if result.State != NotStarted {
			r.RestoredTo[result.Guest] = g.moment.ResolvedPoint
		} else if _, runs := g.activeHere(); runs && g.hasRunHere() && !g.moment.reached() {
			r.Guests[i].State = NotRestored
		}
	}
}

// find resolves a point in time in a directory's history, and finds the directory's latest restore.
func (s liveStorage) find(ctx context.Context, d api.Directory, at api.PointInTime) (m moment, err error) {
	ctx, cancel := context.WithTimeout(ctx, s.Timeout)
	defer cancel()
	host := s.Client.HostOf(nameOf(d))
	jobs, err := api.JobList.Call(ctx, host, api.ImageRequest{})
	if err != nil {
		return m, err
	}
	for _, job := range jobs {
		if job.Type == events.JobRestore {
			m.last = job
		}
	}
	m.ResolvedPoint, err = api.PastFind.Call(ctx, host, at)
	return m, err
}

// restore takes a directory back to a point in time, and waits until that is done. It first sets a mark, a named
// restore point, on the present state. Once the mark is set, its name is returned even with an error. If evict is true,
// the gateways that are not connected are evicted first, because their open images would prevent the restore.
func (s liveStorage) restore(ctx context.Context, d api.Directory, at api.PointInTime, evict bool) (mark string, _ error) {
	host := s.Client.HostOf(nameOf(d))
	m, err := s.find(ctx, d, at)
	if err != nil {
		return "", err
	}
	if m.restoring() { // a killed move has left its restore running
		if err := guest.AwaitRestore(ctx, s.Host(nameOf(d)), m.last); err != nil {
			return "", err
		}
	}

	request, cancel := context.WithTimeout(ctx, s.Timeout+guest.CloseTimeout)
	defer cancel()
	if evict {
		if err := evictAbsent(request, host); err != nil {
			return "", err
		}
	}
	now, err := api.PastFind.Call(request, host, api.PointInTime{})
	if err != nil {
		return "", err
	}
	mark = markPrefix + strings.ReplaceAll(now.Position.String(), ".", "-")
	_, err = api.MarkSet.Call(request, host, api.MarkRequest{Name: mark})
	if fault.Ignore(fault.Exists, err) != nil {
		return "", fmt.Errorf("keep the newer state: %w", err)
	}

	var job api.Job
	err = guest.WhileBusy(request, func() (err error) {
		job, err = api.PastRestore.Call(request, host, api.RestoreRequest{At: api.PointInTime{Position: m.Position}})
		return err
	})
	if err != nil {
		return mark, err
	}
	return mark, guest.AwaitRestore(ctx, s.Host(nameOf(d)), job)
}

// evictAbsent evicts the gateways that have images of a directory open, but are not connected. They were lost with the
// other site, and their open images would prevent a restore.
func evictAbsent(ctx context.Context, host api.Target) error {
	clients, err := api.ClientList.Call(ctx, host, api.Nothing{})
	if err != nil {
		return err
	}
	for _, c := range clients {
		if c.State == api.ClientConnected || len(c.Open) == 0 {
			continue
		}
		if err := api.ClientEvict.Do(ctx, host, api.ClientRequest{Client: c.ID.String()}); err != nil {
			return err
		}
	}
	return nil
}
