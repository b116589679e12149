package overview

import (
	"strconv"

	"tidemark/internal/base/prose"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
)

// SingleMasters returns the names of the directories that have only one master although the site is a cluster, and so
// would not survive the loss of their node. That setting may be deliberate, so it is not a warning: it changes no check
// and raises no alert.
func SingleMasters(directories []api.Directory) (names []string) {
	for _, d := range directories {
		if d.SingleMaster {
			names = append(names, d.Name)
		}
	}
	return names
}

// SingleMasterText explains the risk of having a single master for the named directories, and gives the remedy. The
// parameter most is the maximum number of names in the text.
func SingleMasterText(names []string, most int) prose.Text {
	remedy := func(directory string) prose.Text {
		return hints.Command("cluster", "set", directory, "--masters", strconv.Itoa(api.SafeMasters))
	}
	if len(names) == 1 {
		return prose.Sprintf("%s has one master, and would not survive the loss of its node. With three nodes, give it three: %s",
			names[0], remedy(names[0]))
	}
	return prose.Sprintf(
		"%d directories have one master, and would not survive the loss of their node: %s. With three nodes, give each of them three: %s",
		len(names), Some(names, most), remedy("POOL/DIR"))
}
