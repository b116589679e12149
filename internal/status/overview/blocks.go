package overview

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/status/condition"
)

// addStandbys records the damage that a replayer reports of its standbys.
func (r *Reports) addStandbys(report api.Report) {
	for id, blocks := range report.Standbys {
		if r.Standbys == nil {
			r.Standbys = map[events.DirectoryID][]api.StandbyBlocks{}
		}
		r.Standbys[id] = append(r.Standbys[id], api.StandbyBlocks{Node: report.Node, BadBlocks: blocks})
		slices.SortFunc(r.Standbys[id], func(a, b api.StandbyBlocks) int { return strings.Compare(a.Node, b.Node) })
	}
}

// RepairedInAll returns how many blocks were repaired in the directory's copies at this site.
func (row Row) RepairedInAll() uint64 {
	blocks := row.RepairedBlocks
	for _, s := range row.Standbys {
		blocks += s.RepairedBlocks
	}
	return blocks
}

// blockWarnings reports the damaged images of the copy at a node, its lost files, and its failing disk.
func (row Row) blockWarnings(node string, b api.BadBlocks) (found []Warning) {
	// One warning covers all damaged ranges of an image. They follow each other in b.Unreadable.
	for ranges := b.Unreadable; len(ranges) > 0; {
		first := ranges[0]
		n := slices.IndexFunc(ranges, func(u api.Unreadable) bool { return u.Image != first.Image })
		if n < 0 {
			n = len(ranges)
		}
		message := UnreadableText(first, n)
		if node != row.Node {
			message = "in its copy at node " + node + ", " + message
		}
		if b.Unrepaired != "" {
			message += "; not repaired: " + b.Unrepaired
		}
		found = append(found, row.warning(condition.ImageUnreadable, row.unreadableHint(node, first), "%s", message))
		ranges = ranges[n:]
	}

	isFaulty := func(m api.Member) bool { return m.Node == node && m.State == api.MemberFaulty }
	faulty := row.Cluster != nil && slices.ContainsFunc(row.Cluster.Nodes, isFaulty)
	if b.DiskFailing != "" && !faulty { // clusterWarnings reports a faulty copy
		hint := hints.Do("replace the disk of node " + node)
		found = append(found, row.warning(condition.CopyFaulty, hint, "its copy at node %s stays in use, but %s", node, b.DiskFailing))
	}
	return append(found, row.fileWarnings(node, b)...)
}

// fileWarnings reports the lost files and checksums of the copy at a node.
func (row Row) fileWarnings(node string, b api.BadBlocks) (found []Warning) {
	for _, lost := range b.LostFiles {
		hint := hints.Do("do not stop node " + node + " before it has written them again")
		if lost.Unrestored != "" {
			purpose := "remove that obstacle, and do not stop node " + node + " before it has written them again; " +
				"if that is impossible, first save each image with `image export`"
			hint = hints.Do(purpose, hints.Here("image", "list", row.Directory))
		}
		found = append(found, row.warning(condition.FilesLost, hint, "at node %s, %s", node, LostFilesText(lost)))
	}
	if len(b.LostChecksums) > 0 {
		hint := hints.Do("find out what has deleted them, then make new ones", hints.Here("scrub", row.Directory))
		found = append(found, row.warning(condition.ChecksumsLost, hint,
			"its copy at node %s has lost the checksums in %s, so those blocks are unproven", node, Some(b.LostChecksums, 1)))
	}
	return found
}

// LostFilesText describes lost files, and why they are not restored.
func LostFilesText(lost api.LostFiles) string {
	text := fmt.Sprintf("in %s, %s deleted or replaced while in use: %s",
		lost.Folder, quantity.Count(lost.Count, "file was", "files were"), Some(lost.Files, 3))
	if lost.Unrestored != "" {
		text += "; not written again: " + lost.Unrestored
	}
	return text
}

// UnreadableText describes u, the first damaged range of an image. It also names the snapshots, clones, history and
// trash that contain the same bad blocks. places is the number of damaged ranges that the image has.
func UnreadableText(u api.Unreadable, places int) string {
	var others []string
	if len(u.Snapshots) > 0 {
		others = append(others, "snapshots "+strings.Join(u.Snapshots, ", "))
	}
	if len(u.Clones) > 0 {
		others = append(others, "clones "+strings.Join(u.Clones, ", "))
	}
	if u.More > 0 {
		others = append(others, fmt.Sprint(u.More, " more"))
	}
	if u.RestorePoints > 0 {
		others = append(others, "its history")
	}
	if u.Trash {
		others = append(others, "the trash")
	}

	text := fmt.Sprintf("image %s cannot be read at %d (%s)", cmp.Or(u.Image, "(removed)"), u.Offset, quantity.Size(u.Length))
	switch shown := strings.Join(others, " and "); {
	case shown != "" && u.NotInImage:
		text += " in " + shown
	case shown != "":
		text += ", nor in " + shown
	}
	if places > 1 {
		text += fmt.Sprintf(", one of %d places", places)
	}
	return text + ": " + u.Cause
}

// unreadableHint returns the remedies for the unreadable range u in the directory's copy at a node. The first remedy is
// a repair from another copy. The second, for when no copy has the blocks, is to get rid of everything that contains
// them.
func (row Row) unreadableHint(node string, u api.Unreadable) hints.Advice {
	back := "bring back a copy that has them: they are then repaired automatically"
	do := hints.Do(back)
	switch {
	case node != row.Node: // the copy is a standby
	case row.Role == events.Slave:
		do = row.verifyHint(back + ", and at once by")
	case u.Image != "":
		do = hints.Do(back+", and at once by", hints.Here("image", "repair", row.Directory+"/"+u.Image))
	}

	where := ""
	if row.Role == events.Slave {
		where = " at the primary"
	}
	var steps []string
	if !u.NotInImage || len(u.Clones) > 0 {
		steps = append(steps, "overwrite the whole range"+where+", for example from a backup")
	}
	if len(u.Snapshots) > 0 {
		steps = append(steps, "remove the snapshots that show it")
	}
	if u.RestorePoints > 0 || u.Trash {
		steps = append(steps, "wait until the history and the trash have dropped it")
	}
	return do.Or("if no copy has the blocks: " + strings.Join(steps, ", and "))
}
