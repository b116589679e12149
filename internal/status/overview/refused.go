package overview

import (
	"fmt"
	"strings"

	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/hints"
)

// refusalWarnings reports each image whose guest was evicted, and each conflict image. The image is the subject, so that
// one that an operator has left alone does not hide the next.
func (row Row) refusalWarnings() (found []Warning) {
	for _, e := range row.Evictions {
		image := row.imageName(e.Image)
		found = append(found, Warn(condition.ClientEvicted, image,
			fmt.Sprintf("client %v (%s) was evicted from it, so its guest gets errors: %s", e.Client, e.Name, e.Reason),
			"restart the guest"+Or+"stop it and accept the loss: "+hints.Command("client", "clear", image)).In(row.Directory, row.ID))
	}
	for _, c := range row.Conflicts {
		found = append(found, row.conflictWarning(c).In(row.Directory, row.ID))
	}
	return found
}

func (row Row) conflictWarning(c api.ConflictImage) Warning {
	image := row.imageName(c.Image)
	do := "copy what you need from it, then: " + hints.Command("image", "remove", image)
	if c.Resync {
		return Warn(condition.ConflictImage, image,
			fmt.Sprintf("a conflict image at node %s: it shows %s as it was before a resync gave up this site's changes", row.Node, c.Of), do)
	}
	do += Or + "keep it under another name: " + hints.Command("image", "rename", image, strings.ReplaceAll(c.Image, ".conflict-", ".kept-"))
	if strings.HasPrefix(c.Client, api.SoftMasterPrefix) {
		return Warn(condition.WritesRefused, image, fmt.Sprintf("a conflict image: it has the refused writes of the %s to %s", c.Client, c.Of), do)
	}
	return Warn(condition.ConflictImage, image, fmt.Sprintf("a conflict image: it has the refused writes of client %s to %s", c.Client, c.Of), do)
}

// imageName returns POOL/DIR/IMAGE.
func (row Row) imageName(image string) string {
	return strings.TrimSuffix(row.Directory, "/") + "/" + image
}
