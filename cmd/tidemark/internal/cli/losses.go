package cli

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"tidemark/cmd/tidemark/internal/flagvalue"
	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// The functions of this file say what the commands of [dangers] would lose.

const undeliveredLoss = "the writes that a soft master has not delivered are lost"

func (in invocation) status(ctx context.Context, d api.Directory) (api.Status, error) {
	return api.DirectoryStatus.Call(ctx, in.site.HostOnce(d), api.Nothing{})
}

// answeringPrimary returns the name of the site that currently answers as the primary of the replica d, or "" if there
// is none. status is the replica's status at this site. If serving is set, a peer counts only if it also has its copy
// open.
func (in invocation) answeringPrimary(ctx context.Context, d api.Directory, status api.Status, serving bool) (string, error) {
	copies, err := api.MirrorPeers.Call(ctx, in.site, events.DirectoryName{Pool: d.Pool, Path: d.Path})
	isPrimary := func(p api.PeerCopy) bool { return p.TakesWrites() && (!serving || !p.Unserved) }
	if primary, ok := lists.Find(copies, isPrimary); ok {
		return primary.Site, nil
	}

	// The primary need not be a peer: it may reach this site through a chain of replicas, or be in this site. Such a
	// primary cannot be asked, so it counts as answering while the replica follows it.
	isPeer := slices.ContainsFunc(copies, func(p api.PeerCopy) bool { return p.Site == status.Primary })
	follows := status.State == overview.Replaying && !status.Demoted
	if !isPeer && follows {
		return status.Primary, err
	}
	return "", err
}

// promotionLoss returns the warning that `mirror promote --force` shows for the directory d before it asks for
// confirmation, or "" for no warning.
func promotionLoss(ctx context.Context, in invocation, d api.Directory) (string, error) {
	scope, err := admin.ParsePoolScope(in.args[0])
	if err == nil && scope.Tree && d.Ended != nil { // the promotion of a tree leaves out an ended replica
		return "", nil
	}
	status, _ := in.status(ctx, d) // an error is ignored, because the peers can be asked without the status
	if d.Role == events.Master && status.Replaced == nil {
		return "", nil
	}

	loss, err := otherSitesLoss(ctx, in, d, status)
	switch heldBack := heldBackLoss(d, status); {
	case heldBack == "":
		return loss, err
	case loss == "": // an error of the peers must not replace the loss that is known
		return heldBack, nil
	default:
		return heldBack + "; " + loss, nil
	}
}

// otherSitesLoss says what a forced promotion of d gives up at other sites, or returns "". If d's primary still answers,
// the promotion causes a split brain. Otherwise it may lose changes that only another site's replica has.
func otherSitesLoss(ctx context.Context, in invocation, d api.Directory, status api.Status) (string, error) {
	primary, err := in.answeringPrimary(ctx, d, status, false)
	if primary == "" {
		// No primary answers. Better is the copy that the promotion would pass over: another site's primary, or a copy
		// that has more than this one. The error of AskPeers is dropped, because err already says whether the peers can
		// be asked.
		if others, _ := in.site.AskPeers(ctx, d); others.Better.IsPassive() {
			return admin.MoreAtText(others.Better.Site), nil
		}
		return "", err
	}

	lacks := "what it writes from now on"
	if a := status.Ahead; a != nil && a.Entries > 0 {
		lacks = fmt.Sprintf("%s (%s), and %s", overview.Entries(a.Entries), quantity.Size(a.Bytes), lacks)
	}
	return fmt.Sprintf("site %s answers and stays primary: a split brain, in which this site lacks %s; `failover` without --force loses nothing", primary, lacks), nil
}

// heldBackLoss returns the warning for a command that makes an ended replica apply the changes that it has held back, or
// "" if there are none. A primary removes its images before its directory, so those changes may remove the images here.
func heldBackLoss(d api.Directory, status api.Status) string {
	if d.Ended == nil && !status.Ending {
		return ""
	}
	images := "its images"
	holdsBack := d.Delay > 0 // all that is known without the copy's status
	if c := status.Contents; c != nil {
		images = contentsText(c)
		holdsBack = c.Images > 0 && status.Applied.Position < status.Position.Position
	}
	if !holdsBack {
		return ""
	}
	return "this applies the changes that were held back, including any removals, to what may be the last copy of " + images
}

// peerLosses returns the warning that `mirror peer remove` shows before it asks for confirmation. There is a warning
// only if the peer that is to be removed does not answer.
func peerLosses(ctx context.Context, in invocation) ([]prose.Text, error) {
	pool, err := admin.ParsePool(in.args[0])
	if err != nil {
		return nil, err
	}
	peers, err := api.PeerList.Call(ctx, in.site, pool)
	peer, found := lists.Find(peers, func(p api.Peer) bool { return p.Site == in.args[1] || p.Peer == in.args[1] })
	if !found {
		return nil, err
	}

	// This request asks the peers now, whereas the site's record of whether a peer is reachable changes only after a
	// while. For each peer that does not answer, the reply has an entry without a directory.
	offered, err := api.MirrorAvailable.Call(ctx, in.site, api.PoolFilter{Pool: pool.Pool})
	isSilent := func(d api.AvailableDirectory) bool { return d.Directory == "" && d.Site == peer.Site }
	if !slices.ContainsFunc(offered.Directories, isSilent) {
		return nil, err
	}
	return []prose.Text{prose.Sprintf("site %s does not answer. Once removed, it cannot learn of a fail-over: if it returns, it takes writes "+
		"wherever it was primary, and `failback` does not work. Remove it only if it is gone for good", peer.Site)}, nil
}

// replicaLosses returns what `mirror remove` would delete, for the question that asks for confirmation. With --ended,
// the command deletes replicas whose primary has removed the directory. With --force, it deletes the copies that were
// kept when their replicas were removed, if there are any. Otherwise it deletes the one named replica, or nothing if
// the argument is a tree.
func replicaLosses(ctx context.Context, in invocation) ([]prose.Text, error) {
	name, tree, err := parseTree(in.args[0], in.has("all"))
	if err != nil {
		return nil, err
	}
	scope := admin.Scope{DirectoryName: name, Tree: tree}
	if in.has("ended") {
		return endedLosses(ctx, in, scope)
	}
	if in.has("force") {
		if losses, err := keptLosses(ctx, in, scope); err != nil || len(losses) > 0 {
			return losses, err
		}
	}
	if tree {
		return nil, nil
	}
	return inScope(admin.ParseScope, replicaLoss)(ctx, in)
}

// replicaLoss returns the warning that `mirror remove` shows before it deletes the replica d. The warning lists the
// data that may exist only in this replica, and is "" if there are none.
func replicaLoss(ctx context.Context, in invocation, d api.Directory) (string, error) {
	if d.Role == events.Master || d.Retain > 0 { // the command refuses a primary, and a replica that retains its past
		return "", nil
	}
	status, err := in.status(ctx, d)
	if err != nil {
		return "", err
	}

	var losses []string
	primary, err := in.answeringPrimary(ctx, d, status, true)
	noPrimary := primary == "" || status.Outage != nil
	hasImages := status.Contents != nil && status.Contents.Images > 0
	if noPrimary && hasImages {
		losses = append(losses, "no primary answers, so this may be the last copy of "+contentsText(status.Contents))
	}
	if s := status.Split; s != nil && s.Ours.Entries > 0 { // a split brain, with entries that only this site has
		losses = append(losses, "the primary lacks "+overview.GivenUp(s.Ours))
	} else if status.Demoted && primary != "" {
		losses = append(losses, "it has not followed "+primary+" since the demotion, and may have changes of its own")
	}
	if len(status.Conflicts) > 0 {
		losses = append(losses, "its conflict images have writes that exist nowhere else")
	}
	if trash, _ := api.TrashList.Call(ctx, in.site.HostOnce(d), api.Nothing{}); len(trash.Images) > 0 { // a closed copy lists none
		losses = append(losses, "its trash has "+quantity.Count(len(trash.Images), "image", "images")+" that the primary has removed")
	}
	if in.has("abandon-undelivered") {
		losses = append(losses, undeliveredLoss)
	}
	return strings.Join(losses, "; "), err
}

func contentsText(c *api.Contents) string {
	return fmt.Sprintf("%s (%s)", quantity.Count(c.Images, "image", "images"), quantity.Size(c.Size))
}

// keptLosses returns a warning for each kept copy in a scope, for a command that would delete those copies. The site
// keeps the copy of a replica that was removed while its primary did not answer, because it may be the last copy.
func keptLosses(ctx context.Context, in invocation, scope admin.Scope) ([]prose.Text, error) {
	kept, err := in.site.RemovedReplicas(ctx, scope)
	return lists.Map(kept, func(d api.Directory) prose.Text {
		return prose.Sprintf("%s: the copy that was kept because its primary did not answer is deleted, and may be the last one", d.Name)
	}), err
}

func poolLosses(ctx context.Context, in invocation) ([]prose.Text, error) {
	scope, err := admin.ParsePoolScope(in.args[0])
	if err != nil {
		return nil, err
	}
	return keptLosses(ctx, in, scope)
}

// resyncLoss returns the warning that `mirror resync` shows for the directory d before it asks for confirmation. The
// warning describes the changes that only this site has, which the resync discards. It is "" if there are no such
// changes, or if the command keeps them in conflict images.
func resyncLoss(ctx context.Context, in invocation, d api.Directory) (string, error) {
	const keep = "; --keep-refused saves that in conflict images"
	// With --from, the command keeps the changes by default.
	keepsChanges := in.has("keep-refused") || (in.has("from") && !in.flags.Changed("keep-refused"))
	primaryWithoutKeep := d.Role == events.Master && !in.has("keep")
	if keepsChanges || primaryWithoutKeep {
		return "", nil
	}

	status, err := in.status(ctx, d)
	sides := status.Sides()
	// The sides are what each of two sites has written since their histories diverged, and Ours is this site's. If this
	// site is a primary, it may have written more since they were compared.
	sidesAreCurrent := sides != nil && sides.Ours.End == status.Position.Position
	switch {
	case sidesAreCurrent && sides.Ours.Entries > 0:
		return "gives up " + overview.GivenUp(sides.Ours) + keep, nil
	case sides != nil, d.Role == events.Master, in.has("from"), status.Demoted:
		return "gives up whatever only this site has" + keep, nil
	}
	return "", err
}

// shortens reports whether the named duration flag was given, with a value of less than the given number of seconds.
func (in invocation) shortens(flag string, seconds float64) bool {
	if !in.flags.Changed(flag) {
		return false
	}
	given, _ := time.ParseDuration(in.flags.Lookup(flag).Value.String()) // zero is printed as ""
	return given.Seconds() < seconds
}

// settingsLoss returns the warning that `mirror set` shows for the replica d before it asks for confirmation, or ""
// for no warning. A shorter --retain drops older points of the replica's own past, and a shorter --keep-removed drops
// removed images from its trash. An ended replica holds changes back for as long as it has any --delay.
func settingsLoss(ctx context.Context, in invocation, d api.Directory) (string, error) {
	var losses []string
	if in.shortens("retain", d.Retain) {
		losses = append(losses, "it retains "+quantity.Seconds(d.Retain)+" now, and the points beyond the new time exist only here")
	}
	if in.shortens("keep-removed", d.KeepRemoved) {
		losses = append(losses, "it keeps removed images for "+quantity.Seconds(d.KeepRemoved)+" now, and those beyond the new time exist only here")
	}
	endsDelay := d.Delay > 0 && in.shortens("delay", time.Nanosecond.Seconds())
	if endsDelay {
		status, _ := in.status(ctx, d) // heldBackLoss assumes the worst without it
		if loss := heldBackLoss(d, status); loss != "" {
			losses = append(losses, loss)
		}
	}
	return strings.Join(losses, "; "), nil
}

// historyLoss returns the warning that `history set` shows for the directory d before it asks for confirmation, or ""
// for no warning. There is a warning if the history that is kept for restores is larger or older than the new limits
// allow, so that a part of it would be dropped.
func historyLoss(ctx context.Context, in invocation, d api.Directory) (string, error) {
	past, err := api.PastInfo.Call(ctx, in.site.HostOnce(d), api.Nothing{})
	if d.Role != events.Master || past.Reaches == nil { // Reaches is the oldest point of the history, if it has one
		return "", err
	}

	limit, _ := in.flags.Lookup("keep-bytes").Value.(*flagvalue.Offset)
	hasLimit := limit != nil && *limit > 0
	tooLarge := hasLimit && uint64(*limit)+past.MarkBytes < past.Bytes // the limit does not count marks
	if !tooLarge {
		age := in.site.Now(ctx).Sub(past.Reaches.Time.Time())
		if !in.shortens("keep", min(past.KeepSeconds, age.Seconds())) {
			return "", nil
		}
	}
	return fmt.Sprintf("its history (%s) reaches back to %s, and every site drops what exceeds the new limit",
		quantity.Size(past.Bytes), resolvedText(*past.Reaches)), nil
}

// restoreLoss returns the warning that `restore` shows before it asks for confirmation, or "" for no warning. There is
// a warning if the directory keeps no history, because the restore can then not be undone.
func restoreLoss(ctx context.Context, in invocation, d api.Directory) (string, error) {
	past, err := api.PastInfo.Call(ctx, in.site.HostOnce(d), api.Nothing{})
	if d.Role != events.Master || past.KeepSeconds > 0 {
		return "", err
	}
	return "it keeps no history, so what was written since that moment is lost at every site", err
}

// directoryLoss returns the warning that `dir remove` shows for the directory d before it asks for confirmation, or ""
// for no warning. The removal can destroy the writes that a soft master has not delivered, the images of a cloned
// directory, or the history from which removed images could still be restored.
func directoryLoss(ctx context.Context, in invocation, d api.Directory) (string, error) {
	if d.Role != events.Master || d.DrillSince != 0 { // a drill, the clone of a replica, is made to be thrown away
		return "", nil
	}
	loss, err := directoryContentLoss(ctx, in, d)
	switch {
	case !in.has("abandon-undelivered"):
		return loss, err
	case loss == "":
		return undeliveredLoss, err
	default:
		return loss + "; " + undeliveredLoss, err
	}
}

// directoryContentLoss says which images or history the removal of a primary directory deletes, or returns "".
func directoryContentLoss(ctx context.Context, in invocation, d api.Directory) (string, error) {
	status, err := in.status(ctx, d)
	hasImages := status.Contents != nil && status.Contents.Images > 0
	forcesClone := in.has("force") && d.ClonedFrom != nil
	switch {
	case err != nil:
		return "", err
	case hasImages && !forcesClone: // the site refuses to remove a directory with images, so nothing is lost
		return "", nil
	case hasImages:
		return "deletes " + contentsText(status.Contents) + " with all snapshots", nil
	}

	past, err := api.PastInfo.Call(ctx, in.site.HostOnce(d), api.Nothing{})
	if past.Reaches == nil && len(past.Marks) == 0 {
		return "", err
	}
	return "deletes its history and marks (" + quantity.Size(past.Bytes) + "), from which removed images can still be restored", nil
}

func (in invocation) image(ctx context.Context) (api.Image, error) {
	name, err := admin.ParseImage(in.args[0])
	if err != nil {
		return api.Image{}, err
	}
	return api.ImageInfo.Call(ctx, in.site.HostOf(name.DirectoryName), api.ImageRequest{Image: name.Image})
}

// imageLoss returns the warning that `image remove` shows before it asks for confirmation. It returns no warning if
// only one of an image's several names is removed. A conflict image, which keeps writes that were refused or that a
// resync gave up, gets a warning of its own.
func imageLoss(ctx context.Context, in invocation) ([]prose.Text, error) {
	if in.has("conflicts") { // removeConflicts asks by itself, with the list of images
		return nil, nil
	}
	image, err := in.image(ctx)
	// The host does not know the conflict images at a standby, so only the name shows what they are.
	mayBeConflictAtStandby := err != nil && strings.Contains(in.args[0], ".conflict-")
	switch {
	case image.ConflictOf != "" || mayBeConflictAtStandby:
		return []prose.Text{prose.Sprintf("%s: a conflict image has writes that exist nowhere else", in.args[0])}, nil
	case err != nil:
		return nil, err
	case len(image.Names) > 1: // only a name is removed
		return nil, nil
	}
	loss := fmt.Sprintf("%s: the image (%s, %s used) is deleted at every site",
		image.Name, quantity.Size(image.Size), quantity.Size(image.UsedBytes))
	if in.has("with-snapshots") {
		loss += ", with all its snapshots"
	}
	return []prose.Text{prose.Plain(loss)}, nil
}

// shrinkLoss says how much `image resize` cuts off, if the new size is smaller.
func shrinkLoss(ctx context.Context, in invocation) ([]prose.Text, error) {
	image, err := in.image(ctx)
	size, _ := in.flags.Lookup("size").Value.(*flagvalue.Size)
	if size == nil || *size == 0 || uint64(*size) >= image.Size {
		return nil, err
	}
	return []prose.Text{prose.Sprintf("%s: its last %s are deleted at every site", image.Name, quantity.Size(image.Size-uint64(*size)))}, nil
}

func backupLosses(_ context.Context, in invocation) ([]prose.Text, error) {
	return lists.Map(in.args, func(id string) prose.Text {
		return prose.Sprintf("backup %s: the data that only it has are deleted", id)
	}), nil
}
