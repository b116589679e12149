package overview

import (
	"fmt"

	"tidemark/internal/status/hints"
)

// divergedWarnings reports each image with acknowledged writes that only a replaced copy has.
func (r Reports) divergedWarnings() (found []Warning) {
	for _, c := range r.Diverged {
		has := "has"
		if c.Partial {
			has = "may have some of the"
		}
		for _, image := range c.Images {
			export := c.Name + "/" + image
			found = append(found, Warning{Grave, Attention{
				c.Name, fmt.Sprintf("its copy at node %s had diverged and was kept: %s %s writes after %v that the directory has lost", c.Node, export, has, c.Common),
				fmt.Sprintf("copy what you need from the read-only NBD export %s at node %s, then: %s", export, c.Node, hints.Command("image", "remove", export)),
			}})
		}
	}
	return found
}
