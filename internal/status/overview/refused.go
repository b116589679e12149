package overview

import (
	"fmt"
	"path"
	"strings"

	"tidemark/internal/proto/api"
	"tidemark/internal/status/condition"
	"tidemark/internal/status/hints"
)

// refusalWarnings reports each image whose guest gets errors, and each conflict image. The image is the subject, so that
// one that an operator has left alone does not hide the next.
func (row Row) refusalWarnings() (found []Warning) {
	for _, e := range row.Evictions {
		image := imagePath(row.Directory, e.Image)
		found = append(found, Warn(condition.ClientEvicted, image,
			fmt.Sprintf("client %v (%s) was evicted from it, so its guest gets errors: %s", e.Client, e.Name, e.Reason),
			"restart the guest"+Or+"stop it and accept the loss: "+hints.Command("client", "clear", image)).In(row.Directory, row.ID))
	}
	for _, l := range row.Losses {
		image := imagePath(row.Directory, l.Image)
		found = append(found, Warn(condition.WritesLost, image,
			fmt.Sprintf("it lacks writes that client %v (%s) has answered, so its guest gets errors", l.Client, l.Name),
			"restart the guest"+Or+"stop it and accept the loss: "+hints.Command("client", "clear", image)).In(row.Directory, row.ID))
	}
	for _, c := range row.Conflicts {
		found = append(found, row.conflictWarning(c).In(row.Directory, row.ID))
	}
	return found
}

func (row Row) conflictWarning(c api.ConflictImage) Warning {
	image := imagePath(row.Directory, c.Image)
	if c.Resync {
		return resyncWarning(image, row.Node)
	}
	do := "keep it under another name: " + hints.Command("image", "rename", image, strings.ReplaceAll(c.Image, ".conflict-", ".kept-"))
	if !c.HasSnapshots { // as after a snapshot of its directory, which prevents its removal
		do += Or + removeHint(image)
	}
	if strings.HasPrefix(c.Client, api.SoftMasterPrefix) {
		return Warn(condition.WritesRefused, image, fmt.Sprintf("a conflict image: it has the refused writes of the %s to %s", c.Client, c.Of), do)
	}
	return Warn(condition.ConflictImage, image, fmt.Sprintf("a conflict image: it has the refused writes of client %s to %s", c.Client, c.Of), do)
}

// resyncWarnings reports the conflict images that a resync has left at a standby's node.
func resyncWarnings(c api.DivergedCopy) (found []Warning) {
	for _, image := range c.Images {
		found = append(found, resyncWarning(imagePath(c.Name, image), c.Node).In(c.Name, ""))
	}
	return found
}

func resyncWarning(image, node string) Warning {
	return Warn(condition.ConflictImage, image, "a conflict image at node "+node+": it has this site's changes that a resync gave up",
		listHint(path.Dir(image))+Or+removeHint(image))
}

// listHint comes before [removeHint], because a conflict image has the only copy of its writes.
func listHint(directory string) string {
	return "see what was kept: " + hints.Command("image", "list", "--conflicts", hints.Directory(directory))
}

func removeHint(image string) string {
	return "copy what you need from it, then: " + hints.Command("image", "remove", image)
}

// imagePath returns POOL/DIR/IMAGE.
func imagePath(directory, image string) string {
	return strings.TrimSuffix(directory, "/") + "/" + image
}
