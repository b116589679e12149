package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/quantity"
	"tidemark/internal/base/wait"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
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
oldest first. 'tidemark clone --at' takes the position or mark of any of them. For a time,
it takes the last point that this site had RECEIVED by then.

COMPLETE UNTIL is the time of a point's data: it has every change up to then. That is
earlier than RECEIVED if the replica was paused, delayed or lagging. Both are by this
site's clock. LAST WITH names the images and snapshots that were removed after the point.
EXPIRES IN counts only the time during which the node runs.`,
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
			showErr := c.Show(term.List(points), func(t *term.Table) { retainedRows(t, points) })
			return errors.Join(showErr, incomplete)
		}),
	}
}

// namesShownMax is how many removed images and snapshots a row names.
const namesShownMax = 4

// retainedRows prints the table of `mirror retained`, with a row for each past state that a replica keeps in its vault.
// The column LAST WITH names the images and snapshots that were removed after that state.
func retainedRows(t *term.Table, points []api.RetainedPoint) {
	t.Row("POSITION", "RECEIVED", "MARK", "IMAGES", "SNAPSHOTS", "NODE", "COMPLETE UNTIL", "EXPIRES IN", "LAST WITH")
	for _, p := range points {
		var when, expires string
		if p.Time != 0 {
			when = exactTime(p.Time)
		}
		complete := "unknown"
		if p.CompleteUntil != 0 {
			complete = p.CompleteUntil.Time().Format(time.RFC3339)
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
		t.Row(p.Position, when, p.Mark, p.Images, p.Snapshots, p.Node, complete, expires, gone)
	}
}

// awaitRetention follows `mirror set --retain`, which makes a replica keep its past states in a vault. It waits, for at
// most half of --timeout, until the replica has stored its first such state, called a point. If that does not happen,
// or if the directory is primary here, it prints a note that the directory is not protected yet.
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

// findMoment is [admin.Client.FindMoment] for a command.
func findMoment(ctx context.Context, c *cli, s *admin.Client, d api.Directory, at api.PointInTime) (api.ResolvedPoint, api.VaultID, error) {
	return s.FindMoment(ctx, d, at, c.timeout/4, c.Infof)
}
