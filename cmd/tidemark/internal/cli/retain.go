package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/admin"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/quantity"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/hints"
)

// retainHelp is the help of `mirror set`, whose other flags need none.
const retainHelp = `Changes the settings that are given, and leaves the others as they are.

With --retain, a replica keeps its own past, whatever its primary writes or removes: a
point for every hour, and the marks, snapshots and images that the primary removes.
'tidemark mirror retained' lists the points, and 'tidemark clone --at' gets one back.
They take a second copy of the directory, plus what is overwritten in that time. A
shorter time drops older points at once, and 'off' drops all.

No point is dropped to make room. When space runs out, replication stops and raises an
alarm. That also stalls the flushes of a primary that is --synchronous.`

func newMirrorRetained(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "retained POOL/DIR", Short: "List the past states that a replica keeps by itself", Args: takes(1, 1),
		Long: `Lists the points that this site has kept because of 'tidemark mirror set --retain',
oldest first. 'tidemark clone --at' takes the position, time or mark of any of them.

TIME is from this site's clock. LAST WITH names the images and snapshots that were removed
after the point. EXPIRES IN counts only the time during which the node runs.`,
		RunE: c.requestDirectory(func(ctx context.Context, s *admin.Client, name events.DirectoryName) error {
			d, err := s.Resolve(ctx, name)
			if err != nil {
				return err
			}
			points, incomplete := s.RetainedPoints(ctx, d)
			if len(points) == 0 && incomplete != nil {
				return incomplete
			}
			if d.Retain == 0 && d.Role == events.Master {
				c.Infof("%s is primary here, and only a replica retains: `mirror set --retain 7d` at its site begins that", name)
			} else if d.Retain == 0 {
				c.Infof("%s retains nothing new: `%s` at a replica begins that", name, hints.Command("mirror", "set", d.Name, "--retain", "7d"))
			}
			return errors.Join(c.Show(term.List(points), func(t *term.Table) { retainedRows(t, points) }), incomplete)
		}),
	}
}

// namesShownMax is how many removed images and snapshots a row names.
const namesShownMax = 4

func retainedRows(t *term.Table, points []api.RetainedPoint) {
	t.Row("POSITION", "TIME", "MARK", "IMAGES", "SNAPSHOTS", "NODE", "EXPIRES IN", "LAST WITH")
	for _, p := range points {
		var when, expires string
		if p.Time != 0 {
			when = exactTime(p.Time)
		}
		if p.ExpiresIn != nil {
			expires = quantity.Seconds(math.Ceil(*p.ExpiresIn))
		}
		gone := strings.Join(p.LastWith[:min(len(p.LastWith), namesShownMax)], ", ")
		if more := p.LastWithCount - namesShownMax; more > 0 {
			gone += fmt.Sprintf(" and %d more", more)
		}
		if p.Restoring {
			when += " (during a restore)"
		}
		t.Row(p.Position, when, p.Mark, p.Images, p.Snapshots, p.Node, expires, gone)
	}
}

// awaitRetention waits until a replica has its first point, for at most half of --timeout, and says what is not
// protected yet.
func (c *cli) awaitRetention(ctx context.Context, s *admin.Client, d api.Directory) {
	if d.Role == events.Master {
		c.Infof("%s is primary here: this counts once it is a replica; to protect it now, set it at a replica's site", d.Name)
		return
	}
	ctx, cancel := context.WithTimeout(ctx, c.timeout/2)
	defer cancel()
	for more := true; more; more = wait.Sleep(ctx, admin.RetryDelay) {
		status, err := api.DirectoryStatus.Call(ctx, s.HostUnlessStalled(d), api.Nothing{})
		if err != nil {
			break
		}
		switch r := cmp.Or(status.Retention, &api.Retention{}); {
		case r.Active:
			return
		case r.Error != "":
			c.Infof("%s retains no new points yet: %s", d.Name, r.Error)
			return
		}
	}
	c.Infof("%s is protected once it has a point, which needs a whole copy: see `%s`", d.Name, hints.Command("mirror", "retained", d.Name))
}

// findMoment resolves at among the points that the site has retained, or else in the directory's history. The vault is
// zero for the latter.
func findMoment(ctx context.Context, c *cli, s *admin.Client, d api.Directory, at api.PointInTime) (api.ResolvedPoint, api.VaultID, error) {
	inHistory := func() (api.ResolvedPoint, api.VaultID, error) {
		found, err := api.PastFind.Call(ctx, s.HostUnlessStalled(d), at)
		return found, api.VaultID{}, err
	}
	if at == (api.PointInTime{}) || time.Until(at.Time.Time()) > time.Minute {
		return inHistory()
	}
	if d.Retain == 0 && d.Role == events.Master { // this site writes the history, so that is asked first
		if found, none, err := inHistory(); fault.CodeOf(err) != fault.NotFound {
			return found, none, err
		}
	}
	points, incomplete := s.RetainedPoints(ctx, d) // vaults outlast a setting that was lost
	if d.Retain == 0 && len(points) == 0 {
		return inHistory()
	}
	if incomplete != nil {
		c.Infof("some retained points may be missing: %v", incomplete)
	}
	brief, cancel := context.WithTimeout(ctx, c.timeout/4) // the copy may be beyond repair
	defer cancel()
	mirrored, _ := api.PastFind.Call(brief, s.HostOnce(d), at)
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
		c.Infof("%v is from the middle of a restore: its images may be partly restored", p.Position)
	case at.Time != 0 && mirrored.Position > p.Position:
		c.Infof("this site has retained %v for that time; by the primary's clock it was at %v, which --at takes too", p.Position, mirrored.Position)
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
		if p.Position == at.Position || at.Mark != "" && p.Mark == at.Mark {
			first, positions = cmp.Or(first, &points[i]), append(positions, p.Position)
		}
	}
	if mirrored != 0 {
		positions = append(positions, mirrored)
	}
	if positions = slices.Compact(slices.Sorted(slices.Values(positions))); len(positions) > 1 {
		return nil, fault.New(fault.Usage, "the mark %q was set more than once: give --at one of the positions %v", at.Mark, positions)
	}
	return first, nil
}

// pointAtTime is choosePoint for a time: the last point that this site had by then, outside a restore.
func pointAtTime(points []api.RetainedPoint, at events.Instant, mirrored events.Position, role events.Role) *api.RetainedPoint {
	timed := slices.DeleteFunc(slices.Clone(points), func(p api.RetainedPoint) bool { return p.Time == 0 || p.Restoring })
	later := slices.IndexFunc(timed, func(p api.RetainedPoint) bool { return p.Time > at })
	switch {
	case len(timed) == 0, later < 0 && role == events.Master && mirrored != 0: // this site has written the history since
		return nil
	case later < 0:
		return &timed[len(timed)-1]
	case later > 0:
		return &timed[later-1]
	case timed[0].PrimaryTime <= at || mirrored > timed[0].Position: // nothing has changed between then and the first point
		return &timed[0]
	}
	return nil
}
