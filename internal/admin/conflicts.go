package admin

import (
	"cmp"
	"context"
	"regexp"
	"slices"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// conflictName matches the names that Tidemark gives to conflict images. A renamed one is meant to be kept.
var conflictName = regexp.MustCompile(`\.conflict-\d+\.\d+$`)

// Conflict is a conflict image, which preserves data that a resync replaced or writes that were refused. If a standby's
// node keeps the image, only its name is known.
type Conflict struct {
	api.Image
	Node string `json:"node"` // where it can be read
}

// Conflicts returns the conflict images of each directory. A conflict image preserves data that a resync replaced, or
// writes that were refused. In a cluster, the result includes the conflict images that other nodes keep next to a
// standby.
func (c *Client) Conflicts(ctx context.Context, dirs []api.Directory) ([]Answer[[]Conflict], error) {
	var reports overview.Reports
	if slices.ContainsFunc(dirs, func(d api.Directory) bool { return d.Cluster != nil }) {
		instances, err := c.Instances(ctx)
		if err != nil {
			return nil, err
		}
		reports = overview.FetchReports(ctx, c.bus.Conn(), instances, true) // true omits the healthy directories
	}
	var answers []Answer[[]Conflict]
	for _, a := range CallHosts(ctx, c, dirs, api.ImageList) {
		if a.Err == nil && a.Directory.Cluster != nil && len(reports.Silent) > 0 {
			a.Err = fault.New(fault.Timeout, "a node does not answer, and may keep more conflict images of %s", a.Directory.Name)
		}
		conflicts := conflictsOf(a.Directory, a.Reply, reports.Diverged)
		answers = append(answers, Answer[[]Conflict]{Directory: a.Directory, Reply: conflicts, Err: a.Err})
	}
	return answers, nil
}

// conflictsOf returns a directory's conflict images, sorted by name. A conflict image preserves data that a resync
// replaced, or writes that were refused. conflictsOf finds them among the images that the directory's host lists, and
// in the diverged copies that the nodes report.
func conflictsOf(d api.Directory, images []api.Image, diverged []api.DivergedCopy) (all []Conflict) {
	for _, image := range images {
		if image.ConflictOf != "" && conflictName.MatchString(image.Image) {
			all = append(all, Conflict{Image: image, Node: d.Node})
		}
	}
	for _, kept := range diverged {
		if kept.Name != d.Name {
			continue
		}
		for _, image := range kept.Images {
			listed := slices.ContainsFunc(all, func(c Conflict) bool { return c.Image.Image == image && c.Node == kept.Node })
			if listed {
				continue
			}
			name := events.DirectoryName{Pool: d.Pool, Path: d.Path}.Join(image)
			original := conflictName.ReplaceAllString(image, "")
			all = append(all, Conflict{
				Image: api.Image{Name: name, Image: image, Directory: d.ID, ReadOnly: true, ConflictOf: original},
				Node:  kept.Node,
			})
		}
	}
	slices.SortStableFunc(all, func(a, b Conflict) int { return cmp.Compare(a.Name, b.Name) })
	return all
}
