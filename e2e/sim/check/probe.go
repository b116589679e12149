package check

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"tidemark/e2e/sim/model"
	"tidemark/e2e/sim/world"
	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// probeTimeout bounds the checker's own requests. It makes them at a site's hosts, so cut links do not hinder them.
const probeTimeout = 20 * time.Second

var errDown = errors.New("no node of the site runs")

// query returns the result of a command that changes nothing. Callers skip a check if a fault makes it fail, so it
// panics at a mistake of the checker itself.
func query[T any](s *world.Site, args ...string) (result T, err error) {
	nodes := s.RunningNodes()
	if len(nodes) == 0 {
		return result, errDown
	}
	p := nodes[0].Run(append([]string{"--context", s.Name, "-o", "json", "--timeout", probeTimeout.String()}, args...)...)
	if p.Code == exitUsage {
		panic(p.Err())
	}
	if err := p.Err(); err != nil {
		return result, err
	}
	if err := json.Unmarshal([]byte(p.Stdout.String()), &result); err != nil {
		panic(fmt.Sprintf("the output of %q: %v", args, err))
	}
	return result, nil
}

// status is what the checks need of the output of `status`.
type status struct {
	Attention   []overview.Attention
	Causes      []overview.Cause // without notes
	Directories []overview.Row
	Protection  []overview.PoolProtection

	site  *world.Site
	asked time.Time
	// monotonic is asked with a reading of the clock that all hosts share.
	monotonic time.Time
}

func (c *Checker) status(s *world.Site) (status, error) {
	asked, monotonic := c.world.Now(), time.Now()
	st, err := query[status](s, "status")
	st.site, st.asked, st.monotonic = s, asked, monotonic
	st.Causes = slices.DeleteFunc(st.Causes, func(cause overview.Cause) bool { return cause.Severity == "info" })
	return st, err
}

// since returns how long before the status a host's clock showed a time. It uses only the monotonic reading.
func (s status) since(t time.Time) time.Duration { return s.monotonic.Sub(t) }

func (s status) row(directory string) (overview.Row, bool) {
	return lists.Find(s.Directories, func(r overview.Row) bool { return r.Directory == directory })
}

func isPrimary(s *world.Site, directory string) (bool, error) {
	all, err := query[[]api.Directory](s, "dir", "list")
	return slices.ContainsFunc(all, func(d api.Directory) bool { return d.Name == directory && d.Role == events.Master }), err
}

// isWritableDuringFault asks the nodes' exports, because a node that is cut off from a cluster's leader lists old roles.
func (c *Checker) isWritableDuringFault(s *world.Site, directory string) (writable bool) {
	if len(s.Nodes) == 1 || c.calmSince(c.world.Now()) {
		return false
	}
	for _, im := range c.imagesIn(directory) {
		for _, node := range s.RunningNodes() {
			ctx, cancel := context.WithTimeout(context.Background(), probeTimeout)
			if disk, err := node.Dial(ctx, world.NBD, im.name); err == nil {
				writable = writable || !disk.ReadOnly()
				disconnect(disk)
			}
			cancel()
		}
	}
	return writable
}

// homeFirst returns all sites, beginning with the one that most likely is a directory's primary.
func (c *Checker) homeFirst(d *directory) []*world.Site {
	i := max(0, slices.Index(c.world.Sites, d.home))
	return slices.Concat(c.world.Sites[i:], c.world.Sites[:i])
}

// Primary returns a site that says that it is a directory's primary, or else the one that last was.
func (c *Checker) Primary(directory string) *world.Site {
	sites := c.homeFirst(c.directory(directory))
	for _, s := range sites {
		if is, _ := isPrimary(s, directory); is {
			return s
		}
	}
	return sites[0]
}

// readAt reads an export at the first node of a site that serves it.
func readAt(s *world.Site, export string) (content model.Content, err error) {
	err = errDown
	for i, node := range s.RunningNodes() {
		if err != nil && (i == 0 || !s.Isolates(node)) { // that one may have an image which the others have removed
			content, err = read(node, world.NBD, export)
		}
	}
	return content, err
}

// readNearOwner is readAt, but reads at the one node that links the others if two nodes are cut off from each other. Either
// of those may serve old data, because it does not reach the owner.
func readNearOwner(s *world.Site, export string) (model.Content, error) {
	linking := slices.DeleteFunc(s.RunningNodes(), func(node *world.Host) bool { return !s.ReachesAll(node) })
	if len(linking) == 1 {
		return read(linking[0], world.NBD, export)
	}
	return readAt(s, export)
}

func read(h *world.Host, address, export string) (model.Content, error) {
	ctx, cancel := context.WithTimeout(context.Background(), probeTimeout)
	defer cancel()
	disk, err := h.Dial(ctx, address, export)
	if err != nil {
		return model.Content{}, err
	}
	defer disconnect(disk)
	return readContent(ctx, disk)
}

func readContent(ctx context.Context, disk device) (content model.Content, err error) {
	for _, area := range model.Areas(disk.Size()) {
		data := make([]byte, area.Bytes())
		if err := disk.ReadAt(ctx, data, area.Offset()); err != nil {
			return content, err
		}
		content = content.WithData(area, data)
	}
	return content, nil
}

func disconnect(disk *nbdclient.Conn) {
	ctx, cancel := context.WithTimeout(context.Background(), probeTimeout)
	defer cancel()
	_ = disk.Close(ctx) // the connection ends either way
}
