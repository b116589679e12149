package overview

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/status/condition"
)

// connectionsWarnPercent is the share of a server's connection limit from which it needs attention.
const connectionsWarnPercent = 80

// Details are what a site reports about its peers, its processes and its NATS servers.
type Details struct {
	Contacts     api.Contacts
	Certificates []api.Certificate
	Access       []api.AccessReport
	Log          api.LogInfoReply // zero for an external NATS server
	Damaged      []api.DamagedBlocks
	Troubles     []api.ServerTrouble
	Receivers    []api.NodeReceivers
	// Failed are the sources that did not answer in time.
	Failed []condition.Source
}

// FetchDetails asks the site about its peers, receivers of notifications, certificates and NATS servers. It sends the
// requests concurrently. If a request fails or exceeds timeout, its part stays empty and its source is listed in
// d.Failed. A request that is denied, or that no service listens for, does not count as failed: a site need not run
// every service, and external NATS servers do not serve every request.
func FetchDetails(ctx context.Context, nc *nats.Conn, timeout time.Duration) (d Details) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var running sync.WaitGroup
	var mu sync.Mutex
	ask := func(source condition.Source, request func() error) {
		running.Go(func() {
			err := request()
			if err != nil && !rpc.IsNoResponder(err) && fault.CodeOf(err) != fault.Denied {
				mu.Lock()
				defer mu.Unlock()
				d.Failed = append(d.Failed, source)
			}
		})
	}

	ask(condition.Peers, func() (err error) {
		d.Contacts, err = api.PeerContacts.Call(ctx, api.ToSite(nc), api.Nothing{})
		return err
	})
	ask(condition.Receivers, func() (err error) {
		d.Receivers, err = api.NotifyList.Call(ctx, nc, api.NotifyListRequest{})
		return err
	})
	ask(condition.Nodes, func() error {
		all, err := api.Certificates.Call(ctx, nc, api.Nothing{})
		d.Certificates = slices.Concat(all...)
		return err
	})
	ask(condition.Nodes, func() (err error) {
		d.Access, err = api.AccessCompare.Call(ctx, nc, api.Nothing{})
		if len(withoutGate(d.Access)) > 0 { // a busy gate may have answered too late
			d.Access, err = api.AccessCompare.Call(ctx, nc, api.Nothing{})
		}
		return err
	})
	ask(condition.Nodes, func() (err error) {
		d.Log, err = api.LogInfo.Call(ctx, api.ToSite(nc), api.Nothing{})
		if rpc.IsNoResponder(err) {
			return nil // the server is external, and its users may lack the permission for the rest
		}
		ask(condition.Nodes, func() (err error) {
			d.Damaged, err = fetchServerReports(ctx, nc)
			return err
		})
		if nc.ConnectedClusterName() != "" {
			ask(condition.Nodes, func() error {
				servers, err := api.ServerList.Call(ctx, api.ToSite(nc), api.ServerListRequest{Troubles: true})
				d.Troubles = servers.Troubles
				return err
			})
		}
		return err
	})
	running.Wait()
	return d
}

func (d Details) warnings() []Warning {
	return slices.Concat(certificateWarnings(d.Certificates), accessWarnings(d.Access), damagedBlockWarnings(d.Damaged),
		linkWarnings(linksOf(d.Damaged)), troubleWarnings(d.Troubles), d.serverWarnings(), ReceiverWarnings(d.Receivers...))
}

// serverWarnings reports the embedded NATS servers that lack disk space, connections or their address. d.Damaged has a
// report from each server's node, damaged or not. Without those reports, the function uses d.Log, the answer of a
// single server.
func (d Details) serverWarnings() (found []Warning) {
	if len(d.Damaged) == 0 {
		return logWarnings(d.Log)
	}
	for _, node := range d.Damaged {
		if node.Log == nil {
			continue
		}
		for _, w := range logWarnings(*node.Log) {
			if len(d.Damaged) > 1 {
				w.Message = prose.Sprintf("at node %s: %s", node.Node, w.Message)
			}
			found = append(found, w)
		}
	}
	return found
}

// certificateWarnings reports the certificates that need renewal.
func certificateWarnings(all []api.Certificate) (found []Warning) {
	for _, c := range all {
		if c.Reason == "" {
			continue
		}
		name := condition.CertificateExpires
		if c.Refused {
			name = condition.CertificateRefused
		}
		message := fmt.Sprintf("the certificate of its %s listener: %s", strings.ToUpper(c.Listener), c.Reason)
		do := hints.Do("replace its files, which the flags of serve name: they are read again at once")
		found = append(found, Warn(name, Named(c.Node), message, do))
	}
	return found
}

// withoutGate returns the external NATS servers that need a gate, and have none that works.
func withoutGate(all []api.AccessReport) (servers []string) {
	for _, g := range all {
		servers = append(servers, g.NeedGates...)
	}
	slices.Sort(servers)
	return slices.DeleteFunc(slices.Compact(servers), func(server string) bool {
		return slices.ContainsFunc(all, func(g api.AccessReport) bool { return g.GateOf == server })
	})
}

// accessWarnings reports the NATS servers without a gate, and the guestbooks that were damaged or have detected a
// restored backup.
func accessWarnings(all []api.AccessReport) (found []Warning) {
	if servers := withoutGate(all); len(servers) > 0 {
		message := "no gate keeps the users of " + strings.Join(servers, " and ") + " current, so revoked keys and removed peers keep their access"
		do := hints.Do("start tidemark-gate.service at that server's host; if it runs, read its log and the server's")
		found = append(found, Warn(condition.GateDown, Subject{Kind: OfNATS}, message, do))
	}
	for _, g := range all {
		if g.Damaged != "" {
			do := hints.Do("check that host's disk, and see how to end this", hints.Here("access", "compare"))
			found = append(found, Warn(condition.GuestbookDamaged, Named(g.Node), "it has begun a new guestbook: "+g.Damaged, do))
		}
		if g.Restored {
			differences := quantity.Count(len(g.Changes), "peer, token or key differs", "peers, tokens or keys differ")
			message := fmt.Sprintf("the site is older than it was, as after a backup was restored: %s", differences)
			do := hints.Do("see what differs, and how to undo or accept it", hints.Here("access", "compare"))
			found = append(found, Warn(condition.SiteRestored, Named(g.Node), message, do))
		}
	}
	return found
}

func damagedBlockWarnings(all []api.DamagedBlocks) (found []Warning) {
	for _, node := range all {
		for _, folder := range node.Folders {
			message := "blocks of the NATS store were damaged, and were copied to " + folder
			do := hints.Do("check that node's disk, then remove the folder")
			found = append(found, Warn(condition.StoreDamaged, Named(node.Node), message, do))
		}
	}
	return found
}

// troubleWarnings reports the cluster's NATS servers that run but do not vote or do not catch up, and the NATS stores
// that servers have moved away.
func troubleWarnings(troubles []api.ServerTrouble) (found []Warning) {
	for _, t := range troubles {
		warn := func(c condition.Name, message, do string, steps ...hints.Step) {
			found = append(found, Warn(c, Named(t.Node), message, hints.Do(do, steps...)))
		}
		if t.Withheld != "" {
			warn(condition.ServerNotVoting, "its NATS server does not vote: "+t.Withheld,
				cmp.Or(t.Advice, "start the other nodes: it then copies their streams"))
		}
		if t.Unsound != "" {
			warn(condition.StoreDamaged, "its NATS store is not sound: "+t.Unsound,
				"stop no node, and start those that are away: it then copies the streams from the others")
		}
		if t.Stuck > 0 {
			message := fmt.Sprintf(
				"its NATS server is lagging and does not catch up (Raft groups: %d), so the loss of another node can stop the site", t.Stuck)
			warn(condition.ServerNotVoting, message,
				"check its disk and its log; if the disk works and all other nodes run, stop it, move nats/jetstream out of its data folder, and start it")
		}
		for _, folder := range t.Diverged {
			message := "the site went on from a node with an older data folder, and may have lost what was acknowledged after that was copied; " +
				"this node's NATS store of that time is in " + folder
			warn(condition.WritesStranded, message,
				"check the images and settings that changed then, and the conflict images that status lists; then delete that folder")
		}
		for _, folder := range t.Damaged {
			warn(condition.StoreDamaged, "its NATS store was damaged, and has been repaired from the others; the old files are in "+folder,
				"check that node's disk, and delete that folder when this shows the node current", hints.Here("cluster", "nodes"))
		}
		if t.Unrepaired != "" {
			warn(condition.StoreDamaged, "its NATS store was damaged, and so were others, so it went on without the lost records; see "+t.Unrepaired,
				"check that node's disk, and the newest writes and settings; then delete that file")
		}
		for _, folder := range t.Older {
			warn(condition.OldStore, "it started from an older data folder, and has moved that NATS store to "+folder,
				"delete that folder when this shows the node current", hints.Here("cluster", "nodes"))
		}
	}
	return found
}

// logWarnings warns if an embedded NATS server has a full disk, cannot listen on its address, or is running out of
// connections. It also warns of each refused front log, which is a file of acknowledged writes that could not be
// applied.
func logWarnings(info api.LogInfoReply) (found []Warning) {
	warn := func(c condition.Name, message, do string) {
		found = append(found, Warn(c, Subject{Kind: OfNATS}, message, hints.Do(do)))
	}
	if info.FullDisk != "" {
		warn(condition.DiskFull, info.FullDisk+"; nothing starts, and nothing changes", "free space on that disk, or enlarge it")
	}
	if info.NotListening != "" {
		warn(condition.NotListening, "only this host reaches the site: "+info.NotListening,
			"repair this host's network or name server; the site keeps trying")
	}
	for _, file := range info.RefusedFrontLogs {
		warn(condition.WritesStranded, "a front log was refused, and its last writes are in no image: "+file,
			"look at them with `tidemark decode < FILE` on the host of NATS, then remove the file")
	}
	if info.ConnectionsMax > 0 && 100*info.Connections >= connectionsWarnPercent*info.ConnectionsMax {
		message := fmt.Sprintf("%d of the %d connections that NATS may have are in use; further connections are refused",
			info.Connections, info.ConnectionsMax)
		warn(condition.LimitReached, message,
			"close connections that are not needed, or raise LimitNOFILE of the site's unit and restart it")
	}
	return found
}
