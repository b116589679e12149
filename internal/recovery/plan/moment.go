package plan

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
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

// putBack restores a guest's directory to the moment of the move. What a guest has written since it came to this site
// is never undone: a repeated command may mean another moment by the same words, such as "10m ago".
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
		if now, err := m.storage.find(ctx, g.copy.Directory, m.At); err == nil { // a lagging replica had found an earlier position
			g.moment = now
		}
		if note := g.moment.ClockNote; note != "" {
			m.leave(g, note)
		}
		return nil
	})
}

// reportMoments adds the moment of each started guest to the report, and marks those that run here from another state.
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

// restore takes a directory back to a point in time, and waits for that. It first sets a mark on the present state, and
// returns the mark's name once it is set. With evict, it first evicts the gateways that are not connected.
func (s liveStorage) restore(ctx context.Context, d api.Directory, at api.PointInTime, evict bool) (mark string, _ error) {
	host := s.Client.HostOf(nameOf(d))
	m, err := s.find(ctx, d, at)
	if err != nil {
		return "", err
	}
	if m.restoring() { // a killed move has left its restore running
		if err := s.await(ctx, host, m.last); err != nil {
			return "", err
		}
	}

	request, cancel := context.WithTimeout(ctx, s.Timeout+closeTimeout)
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
	err = whileBusy(request, func() (err error) {
		job, err = api.PastRestore.Call(request, host, api.RestoreRequest{At: api.PointInTime{Position: m.Position}})
		return err
	})
	if err != nil {
		return mark, err
	}
	return mark, s.await(ctx, host, job)
}

// evictAbsent closes the images of the gateways that were lost with the other site, which would prevent a restore.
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

// await polls a restore until it ends or reports an error. It returns nil only if the restore has completed.
func (s liveStorage) await(ctx context.Context, host api.Target, job api.Job) (err error) {
	for err == nil && job.Ending == "" && job.Error == "" {
		if !wait.Sleep(ctx, admin.RetryDelay) {
			break
		}
		request, cancel := context.WithTimeout(ctx, s.Timeout)
		job, err = api.JobInfo.Call(request, host, api.JobRequest{ID: job.ID})
		cancel()
	}
	if job.Ending == events.JobCompleted {
		return nil
	}
	return cmp.Or(err, ctx.Err(), fmt.Errorf("its restore has not completed: %s", cmp.Or(job.Error, string(job.Ending))))
}
