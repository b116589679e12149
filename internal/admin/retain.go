package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// RetainedPoints returns the points of a directory that the site's running nodes retain, by time. With an error it still
// returns those that it has found. A node that hangs uses up only half of the caller's time.
func (c *Client) RetainedPoints(ctx context.Context, d api.Directory) ([]api.RetainedPoint, error) {
	site, err := api.SiteInfo.Call(ctx, c, api.Nothing{})
	if err != nil {
		return nil, err
	}
	if deadline, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Until(deadline)/2)
		defer cancel()
	}

	var nodes []string
	for _, i := range site.Instances {
		if i.Service == events.ServiceReplayer {
			nodes = append(nodes, i.Node)
		}
	}
	for _, old := range d.OldCopies { // so that a node which is down is named
		nodes = append(nodes, old.Node)
	}
	slices.Sort(nodes)
	nodes = slices.Compact(nodes)

	replies := make([][]api.RetainedPoint, len(nodes))
	errs := make([]error, len(nodes))
	var calls sync.WaitGroup
	for i, node := range nodes {
		calls.Go(func() { replies[i], errs[i] = c.retainedAt(ctx, node, d.ID) })
	}
	calls.Wait()
	points := slices.Concat(replies...)
	sortByTime(points)
	return points, cmp.Or(errs...)
}

// retainedAt is [Client.RetainedPoints] for one node.
func (c *Client) retainedAt(ctx context.Context, node string, id events.DirectoryID) (points []api.RetainedPoint, _ error) {
	request := api.VaultRequest{Directory: id}
	for {
		reply, err := api.VaultList.At(node).Call(ctx, api.ToSite(c.bus.Conn()), request)
		points = append(points, reply.Points...)
		switch {
		case err != nil:
			return points, fmt.Errorf("node %s does not say what it retains: %w", node, err)
		case reply.More && len(reply.Points) > 0:
			last := points[len(points)-1]
			request.Vault = last.Number
			request.After = last.Position
		case len(reply.Errors) > 0:
			return points, errors.New(reply.Errors[0])
		default:
			return points, nil
		}
	}
}

// sortByTime sorts points that are in order within each vault. A mark without a time counts as of its vault's first point
// with one. So a later vault, whose content a resync may have brought, never comes before an earlier one.
func sortByTime(points []api.RetainedPoint) {
	first := map[api.VaultID]events.Instant{}
	for _, p := range points {
		first[p.VaultID] = cmp.Or(first[p.VaultID], p.Time)
	}
	timeOf := func(p api.RetainedPoint) events.Instant { return cmp.Or(p.Time, first[p.VaultID]) }
	slices.SortStableFunc(points, func(a, b api.RetainedPoint) int { return cmp.Compare(timeOf(a), timeOf(b)) })
}

// FindMoment resolves at among the points that the site has retained, or else in the directory's history. The vault is
// zero for the latter. timeout bounds the wait for a copy that may be beyond repair, and notef gets what the user should
// know of the choice.
func (c *Client) FindMoment(
	ctx context.Context, d api.Directory, at api.PointInTime, timeout time.Duration, notef func(string, ...any),
) (api.ResolvedPoint, api.VaultID, error) {
	inHistory := func() (api.ResolvedPoint, api.VaultID, error) {
		found, err := api.PastFind.Call(ctx, c.HostUnlessStalled(d), at)
		if found.ClockNote != "" {
			notef("%s", found.ClockNote)
		}
		return api.ResolvedPoint{Time: found.Time, Position: found.Position}, api.VaultID{}, err
	}
	if at == (api.PointInTime{}) { // the newest moment
		return inHistory()
	}
	inFuture := time.Until(at.Time.Time()) > time.Minute && at.Time.Time().Sub(c.Now(ctx)) > time.Minute // by both clocks
	if inFuture {
		return inHistory()
	}
	if d.Retain == 0 && d.Role == events.Master { // this site writes the history, so that is asked first
		if found, none, err := inHistory(); fault.CodeOf(err) != fault.NotFound {
			return found, none, err
		}
	}

	points, incomplete := c.RetainedPoints(ctx, d) // vaults outlast a setting that was lost
	if d.Retain == 0 && len(points) == 0 {
		return inHistory()
	}
	if incomplete != nil {
		notef("some retained points may be missing: %v", incomplete)
	}

	brief, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	mirrored, _ := api.PastFind.Call(brief, c.HostOnce(d), at)
	p, err := choosePoint(points, at, mirrored.Position, d.Role)
	list := hints.Command("mirror", "retained", d.Name)
	switch {
	case err != nil:
		return api.ResolvedPoint{}, api.VaultID{}, fmt.Errorf("%w; `%s` lists them", err, list)
	case p == nil:
		found, none, err := inHistory()
		if fault.CodeOf(err) == fault.NotFound {
			err = fmt.Errorf("%w; nor is it among the points that `%s` lists", err, list)
		}
		return found, none, err
	case p.Restoring:
		notef("%v is from the middle of a restore: its images may be partly restored", p.Position)
	case at.Time != 0 && mirrored.Position > p.Position:
		notef("this site has retained %v for that time; by the primary's clock it was at %v, which --at takes too",
			p.Position, mirrored.Position)
	}
	return api.ResolvedPoint{Time: cmp.Or(p.Time, p.PrimaryTime), Position: p.Position}, p.VaultID, nil
}

// choosePoint returns the retained point that at means, or nil if the directory's history is to decide. points are
// ordered by time, and mirrored is the history's answer, or zero. Since the primary writes that history, its answer never
// replaces a retained point.
func choosePoint(points []api.RetainedPoint, at api.PointInTime, mirrored events.Position, role events.Role) (*api.RetainedPoint, error) {
	if at.Time != 0 {
		return pointAtTime(points, at.Time, mirrored, role), nil
	}
	var first *api.RetainedPoint
	var positions []events.Position
	for i, p := range points {
		if p.Position == at.Position || (at.Mark != "" && p.Mark == at.Mark) {
			first = cmp.Or(first, &points[i])
			positions = append(positions, p.Position)
		}
	}
	if mirrored != 0 {
		positions = append(positions, mirrored)
	}
	slices.Sort(positions)
	positions = slices.Compact(positions)
	if len(positions) > 1 {
		return nil, fault.New(fault.Usage, "the mark %q was set more than once: give --at one of the positions %v", at.Mark, positions)
	}
	return first, nil
}

// pointAtTime is choosePoint for a time: the last point that this site had by then, outside a restore.
func pointAtTime(points []api.RetainedPoint, at events.Instant, mirrored events.Position, role events.Role) *api.RetainedPoint {
	timed := slices.DeleteFunc(slices.Clone(points), func(p api.RetainedPoint) bool { return p.Time == 0 || p.Restoring })
	firstLater := slices.IndexFunc(timed, func(p api.RetainedPoint) bool { return p.Time > at })
	afterAll := firstLater < 0
	switch {
	case len(timed) == 0:
		return nil
	case afterAll && role == events.Master && mirrored != 0: // this site has written the history since
		return nil
	case afterAll:
		return &timed[len(timed)-1]
	case firstLater > 0:
		return &timed[firstLater-1]
	case timed[0].PrimaryTime <= at || mirrored > timed[0].Position: // nothing has changed between then and the first point
		return &timed[0]
	}
	return nil
}
