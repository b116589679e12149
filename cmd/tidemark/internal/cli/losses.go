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
	if primary, ok := lists.Find(copies, func(p api.PeerCopy) bool { return p.TakesWrites() && (!serving || !p.Unserved) }); ok {
		return primary.Site, nil
	}
	isPeer := slices.ContainsFunc(copies, func(p api.PeerCopy) bool { return p.Site == status.Primary })
	if !isPeer && status.State == overview.Replaying && !status.Demoted { // it is heard through a chain, or is in this site
		return status.Primary, err
	}
	return "", err
}

func promotionLoss(ctx context.Context, in invocation, d api.Directory) (string, error) {
	if scope, err := admin.ParsePoolScope(in.args[0]); err == nil && scope.Tree && d.Ended != nil { // it is left out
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
	// This asks the peers now. The state of a contact changes only after a while.
	offered, err := api.MirrorAvailable.Call(ctx, in.site, api.PoolFilter{Pool: pool.Pool})
	if !slices.ContainsFunc(offered.Directories, func(d api.AvailableDirectory) bool { return d.Directory == "" && d.Site == peer.Site }) {
		return nil, err
	}
	return []string{"site " + peer.Site + " does not answer. Once removed, it cannot learn of a fail-over: if it returns, it takes writes " +
		"wherever it was primary, and `failback` does not work. Remove it only if it is gone for good"}, nil
}

func replicaLosses(ctx context.Context, in invocation) ([]string, error) {
	name, tree, err := parseTree(in.args[0], in.has("all"))
	if err != nil {
		return nil, err
	}
	if in.has("ended") {
		return endedLosses(ctx, in, admin.Scope{DirectoryName: name, Tree: tree})
	}
	if in.has("force") {
		if losses, err := keptLosses(ctx, in, admin.Scope{DirectoryName: name, Tree: tree}); err != nil || len(losses) > 0 {
			return losses, err
		}
	}
	if tree {
		return nil, nil
	}
	return inScope(admin.ParseScope, replicaLoss)(ctx, in)
}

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
	if (primary == "" || status.Outage != nil) && status.Contents != nil && status.Contents.Images > 0 {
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

func resyncLoss(ctx context.Context, in invocation, d api.Directory) (string, error) {
	const keep = "; --keep-refused saves that in conflict images"
	if in.has("keep-refused") || (in.has("from") && !in.flags.Changed("keep-refused")) || (d.Role == events.Master && !in.has("keep")) {
		return "", nil
	}
	status, err := in.status(ctx, d)
	switch s := status.Sides(); { // a primary may have written since the sides were compared
	case s != nil && s.Ours.Entries > 0 && s.Ours.End == status.Position.Position:
		return "gives up " + overview.GivenUp(s.Ours) + keep, nil
	case s != nil, d.Role == events.Master, in.has("from"), status.Demoted:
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

func historyLoss(ctx context.Context, in invocation, d api.Directory) (string, error) {
	past, err := api.PastInfo.Call(ctx, in.site.HostOnce(d), api.Nothing{})
	if d.Role != events.Master || past.Reaches == nil {
		return "", err
	}
	limit, _ := in.flags.Lookup("keep-bytes").Value.(*flagvalue.Offset)
	tooLarge := limit != nil && *limit > 0 && uint64(*limit)+past.MarkBytes < past.Bytes
	if !tooLarge && !in.shortens("keep", min(past.KeepSeconds, in.site.Now(ctx).Sub(past.Reaches.Time.Time()).Seconds())) {
		return "", nil
	}
	return fmt.Sprintf("its history (%s) reaches back to %s, and every site drops what exceeds the new limit", quantity.Size(past.Bytes), resolvedText(*past.Reaches)), nil
}

func restoreLoss(ctx context.Context, in invocation, d api.Directory) (string, error) {
	past, err := api.PastInfo.Call(ctx, in.site.HostOnce(d), api.Nothing{})
	if d.Role != events.Master || past.KeepSeconds > 0 {
		return "", err
	}
	return "it keeps no history, so what was written since that moment is lost at every site", err
}

func directoryLoss(ctx context.Context, in invocation, d api.Directory) (string, error) {
	if d.Role != events.Master || d.DrillSince != 0 { // a drill is made to be thrown away
		return "", nil
	}
	if in.has("abandon-undelivered") && !in.has("force") {
		return undeliveredLoss, nil
	}
	status, err := in.status(ctx, d)
	switch hasImages := status.Contents != nil && status.Contents.Images > 0; {
	case err != nil, hasImages && (!in.has("force") || d.ClonedFrom == nil): // the command is refused
		return "", err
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

func imageLoss(ctx context.Context, in invocation) ([]string, error) {
	if in.has("conflicts") { // that asks with its list
		return nil, nil
	}
	image, err := in.image(ctx)
	switch {
	case image.ConflictOf != "", err != nil && strings.Contains(in.args[0], ".conflict-"): // the host does not know those at a standby
		return []string{in.args[0] + ": a conflict image has writes that exist nowhere else"}, nil
	case err != nil, len(image.Names) > 1:
		return nil, err
	}
	loss := fmt.Sprintf("%s: the image (%s, %s used) is deleted at every site", image.Name, quantity.Size(image.Size), quantity.Size(image.UsedBytes))
	if in.has("with-snapshots") {
		loss += ", with all its snapshots"
	}
	return []string{loss}, nil
}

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
