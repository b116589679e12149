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
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/status/overview"
)

// The functions of this file say what the commands of [dangers] would lose.

const undeliveredLoss = "the writes that a soft master has not delivered are lost"

func (in invocation) status(ctx context.Context, d api.Directory) (api.Status, error) {
	return api.DirectoryStatus.Call(ctx, in.site.HostOnce(d), api.Nothing{})
}

// answeringPrimary returns the other site that answers as a directory's primary, or "". With serving, its copy must be open.
func (in invocation) answeringPrimary(ctx context.Context, d api.Directory, status api.Status, serving bool) (string, error) {
	copies, err := api.MirrorPeers.Call(ctx, in.site, events.DirectoryName{Pool: d.Pool, Path: d.Path})
	isPrimary := func(p api.PeerCopy) bool { return p.TakesWrites() && (!serving || !p.Unserved) }
	if primary, ok := lists.Find(copies, isPrimary); ok {
		return primary.Site, nil
	}

	// A primary that is no peer is heard through a chain of replicas, or is in this site.
	isPeer := slices.ContainsFunc(copies, func(p api.PeerCopy) bool { return p.Site == status.Primary })
	follows := status.State == overview.Replaying && !status.Demoted
	if !isPeer && follows {
		return status.Primary, err
	}
	return "", err
}

// promotionLoss says what a forced promotion of d risks: a split brain if its primary still answers, or else the changes
// that only another replica has.
func promotionLoss(ctx context.Context, in invocation, d api.Directory) (string, error) {
	scope, err := admin.ParsePoolScope(in.args[0])
	if err == nil && scope.Tree && d.Ended != nil { // the promotion of a tree leaves out an ended replica
		return "", nil
	}
	status, _ := in.status(ctx, d) // the peers can be asked without it
	if d.Role == events.Master && status.Replaced == nil {
		return "", nil
	}

	primary, err := in.answeringPrimary(ctx, d, status, false)
	if primary == "" {
		if others, _ := in.site.AskPeers(ctx, d); others.Better.IsPassive() { // err says if the peers cannot be asked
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

// peerLosses warns if the peer that is to be removed does not answer.
func peerLosses(ctx context.Context, in invocation) ([]string, error) {
	pool, err := admin.ParsePool(in.args[0])
	if err != nil {
		return nil, err
	}
	peers, err := api.PeerList.Call(ctx, in.site, pool)
	peer, found := lists.Find(peers, func(p api.Peer) bool { return p.Site == in.args[1] || p.Peer == in.args[1] })
	if !found {
		return nil, err
	}

	// This request asks the peers now, whereas the state of a contact changes only after a while. The reply has an entry
	// without a directory for each peer that does not answer.
	offered, err := api.MirrorAvailable.Call(ctx, in.site, api.PoolFilter{Pool: pool.Pool})
	isSilent := func(d api.AvailableDirectory) bool { return d.Directory == "" && d.Site == peer.Site }
	if !slices.ContainsFunc(offered.Directories, isSilent) {
		return nil, err
	}
	return []string{"site " + peer.Site + " does not answer. Once removed, it cannot learn of a fail-over: if it returns, it takes writes " +
		"wherever it was primary, and `failback` does not work. Remove it only if it is gone for good"}, nil
}

// replicaLosses says what `mirror remove` deletes: ended replicas with --ended, kept copies with --force, or else one
// replica. For a tree it otherwise deletes nothing.
func replicaLosses(ctx context.Context, in invocation) ([]string, error) {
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

// replicaLoss says what may exist only in the replica d, and is lost with it.
func replicaLoss(ctx context.Context, in invocation, d api.Directory) (string, error) {
	if d.Role == events.Master || d.Retain > 0 { // the command is refused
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
	if s := status.Split; s != nil && s.Ours.Entries > 0 {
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

// keptLosses lists the copies of removed replicas that the site has kept in a scope.
func keptLosses(ctx context.Context, in invocation, scope admin.Scope) ([]string, error) {
	kept, err := in.site.RemovedReplicas(ctx, scope)
	return lists.Map(kept, func(d api.Directory) string {
		return d.Name + ": the copy that was kept because its primary did not answer is deleted, and may be the last one"
	}), err
}

func poolLosses(ctx context.Context, in invocation) ([]string, error) {
	scope, err := admin.ParsePoolScope(in.args[0])
	if err != nil {
		return nil, err
	}
	return keptLosses(ctx, in, scope)
}

// resyncLoss says which changes a resync of d discards.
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
	// A primary may have written since the sides were compared.
	sidesAreCurrent := sides != nil && sides.Ours.End == status.Position.Position
	switch {
	case sidesAreCurrent && sides.Ours.Entries > 0:
		return "gives up " + overview.GivenUp(sides.Ours) + keep, nil
	case sides != nil, d.Role == events.Master, in.has("from"), status.Demoted:
		return "gives up whatever only this site has" + keep, nil
	}
	return "", err
}

// shortens reports whether a flag sets a time that is less than the present one.
func (in invocation) shortens(flag string, seconds float64) bool {
	if !in.flags.Changed(flag) {
		return false
	}
	given, _ := time.ParseDuration(in.flags.Lookup(flag).Value.String()) // zero is printed as ""
	return given.Seconds() < seconds
}

// retentionLoss says what a replica drops if `mirror set` shortens --retain or --keep-removed.
func retentionLoss(_ context.Context, in invocation, d api.Directory) (string, error) {
	var losses []string
	if in.shortens("retain", d.Retain) {
		losses = append(losses, "it retains "+quantity.Seconds(d.Retain)+" now, and the points beyond the new time exist only here")
	}
	if in.shortens("keep-removed", d.KeepRemoved) {
		losses = append(losses, "it keeps removed images for "+quantity.Seconds(d.KeepRemoved)+" now, and those beyond the new time exist only here")
	}
	return strings.Join(losses, "; "), nil
}

// historyLoss says what `history set` drops if the history is larger or older than the new limits allow.
func historyLoss(ctx context.Context, in invocation, d api.Directory) (string, error) {
	past, err := api.PastInfo.Call(ctx, in.site.HostOnce(d), api.Nothing{})
	if d.Role != events.Master || past.Reaches == nil {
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

// restoreLoss warns if a restore cannot be undone, because the directory keeps no history.
func restoreLoss(ctx context.Context, in invocation, d api.Directory) (string, error) {
	past, err := api.PastInfo.Call(ctx, in.site.HostOnce(d), api.Nothing{})
	if d.Role != events.Master || past.KeepSeconds > 0 {
		return "", err
	}
	return "it keeps no history, so what was written since that moment is lost at every site", err
}

// directoryLoss says what `dir remove` deletes: undelivered writes, the images of a clone, or a history.
func directoryLoss(ctx context.Context, in invocation, d api.Directory) (string, error) {
	if d.Role != events.Master || d.DrillSince != 0 { // a drill is made to be thrown away
		return "", nil
	}
	if in.has("abandon-undelivered") && !in.has("force") {
		return undeliveredLoss, nil
	}

	status, err := in.status(ctx, d)
	hasImages := status.Contents != nil && status.Contents.Images > 0
	forcesClone := in.has("force") && d.ClonedFrom != nil
	switch {
	case err != nil:
		return "", err
	case hasImages && !forcesClone: // the command is refused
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

// imageLoss says what `image remove` deletes.
func imageLoss(ctx context.Context, in invocation) ([]string, error) {
	if in.has("conflicts") { // removeConflicts asks by itself, with the list of images
		return nil, nil
	}
	image, err := in.image(ctx)
	// The host does not know the conflict images at a standby, so only the name shows what they are.
	mayBeConflictAtStandby := err != nil && strings.Contains(in.args[0], ".conflict-")
	switch {
	case image.ConflictOf != "" || mayBeConflictAtStandby:
		return []string{in.args[0] + ": a conflict image has writes that exist nowhere else"}, nil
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
	return []string{loss}, nil
}

// shrinkLoss says how much `image resize` cuts off, if the new size is smaller.
func shrinkLoss(ctx context.Context, in invocation) ([]string, error) {
	image, err := in.image(ctx)
	size, _ := in.flags.Lookup("size").Value.(*flagvalue.Size)
	if size == nil || *size == 0 || uint64(*size) >= image.Size {
		return nil, err
	}
	return []string{fmt.Sprintf("%s: its last %s are deleted at every site", image.Name, quantity.Size(image.Size-uint64(*size)))}, nil
}

func backupLosses(_ context.Context, in invocation) ([]string, error) {
	return lists.Map(in.args, func(id string) string { return "backup " + id + ": the data that only it has are deleted" }), nil
}
