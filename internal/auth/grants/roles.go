package grants

import (
	"slices"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// Names of users.
const (
	Journal  = events.ServiceJournal
	Replayer = events.ServiceReplayer
	Policy   = "policy"
	Notifier = "notifier"
	Node     = "node"
)

// Services names the services that have a user each.
func Services() []string { return []string{Journal, Replayer, Policy, Notifier} }

// Service returns the grant of one service of a site, which is empty for an unknown service. [Node] has the grants of
// all services.
func Service(site, service string) Grant {
	switch service {
	case Journal:
		return Join(service, process(), hosting(site, service), cloning())
	case Replayer:
		return Join(service, process(), hosting(site, service), copying(), capping())
	case Policy:
		return Join(service, process(), policy())
	case Notifier:
		return Join(service, process(), notifier())
	case Node:
		all := lists.Map(Services(), func(s string) Grant { return Service(site, s) })
		return Join(service, all...)
	}
	return Grant{Name: service}
}

// process returns the NATS permissions that every service of a site has. A service may create the streams that every
// site has, but this grant does not let it alter them. It may also read or record the site's identity in POOLS, request
// that the streams are synced to disk, and reply to any user.
func process() Grant {
	return Grant{
		Publish: slices.Concat(
			each(func(s string) []string { return []string{jsAPI + "STREAM.CREATE." + s, jsAPI + "STREAM.INFO." + s} }, siteStreams()...),
			readSubjects(events.StreamPools),
			[]string{
				(&events.SiteNumbered{}).Subject(),
				api.LogSync.Subject(), api.LogInfo.Subject(), api.Dashboard.Subject(), api.AccessCompare.Subject(),
				jsAPI + "INFO", // the account's storage limits
				inboxes + ".>",
			},
		),
		Subscribe: append(elections(), api.Certificates.Subject(), api.SiteIdentity.Subject()),
	}
}

// hosting returns the NATS permissions of a service that hosts directories: the journal service or the replayer. A host
// must create, read and trim journals. A wildcard cannot select journals by the prefix of their names, so the grant
// allows these operations on every stream, and then denies what a host must not do to the site's own streams.
func hosting(site, service string) Grant {
	closed := []string{events.StreamNotifications, events.StreamDeliveries} // a host may not read these
	return Grant{
		Publish: slices.Concat(
			readSubjects(anyStream), changeSubjects(anyStream),
			[]string{
				events.JournalsSubject(site),
				events.PositionsSubject,
				events.HeadsSubject,
				events.LifecyclesSubject,
				events.HeartbeatSubjects(service),
				events.RollCallSubject,
				api.DirectoryList.Subject(), rpc.PaceSubjects,
				api.DirectoryStatus.Subject(), api.HistoryRead.Subject(),
				api.TrashInfo.Subject(), api.TrashRead.Subject(),
				api.HostSubject("*", api.VerifyRequests), api.SharedResolve.Subject(), // to repair a copy from the site's others
			},
		),
		DenyPublish: slices.Concat(
			each(alterSubjects, siteStreams()...),
			each(readBeyondInfo, closed...),
			// A host may not consume LIFECYCLE. It only fetches the newest event of a kind, to check whether it was published.
			followSubjects(events.StreamLifecycle),
			// A host never publishes a fence.
			[]string{events.FenceSubject("*")},
		),
		Subscribe: []string{
			events.HeartbeatSubjects("*"), // a starting node listens for a duplicate of itself
			events.RollCallSubject,
			events.ControlSubjects(service),
			api.HostSubjects, api.ReportSubjects(service), api.RepoSubjects,
			rpc.PaceSubjects,
		},
	}
}

// cloning returns the further permissions that the journal service needs to open a cloned directory for the first time,
// to copy a snapshot from another directory, and to send parcels.
func cloning() Grant {
	return Grant{Publish: []string{
		api.PastClone.Subject(), api.ContentMap.Subject(), api.ContentRead.Subject(), api.HostSubject("*", api.ParcelRequests),
	}}
}

// copying returns the further permissions that a replayer needs to follow a directory within its own site: as a
// standby, or as a replica in another pool of the site.
func copying() Grant {
	g := Grant{Subscribe: []string{events.HeadsSubject}}
	g.Publish = append(g.Publish, api.SharedList.Subject())                                             // to learn that the original was removed
	g.Publish = append(g.Publish, api.ClientAttach.Subject(), api.HostSubject("*", api.ClientConn+"*")) // for a soft master's writes
	for _, request := range copyRequests() {
		g.Publish = append(g.Publish, api.HostSubject("*", request))
	}
	return g
}

// capping returns the permissions with which a site's replayers tell each other how much they receive from a peer, so
// that they can share the peer's bandwidth cap.
func capping() Grant {
	return Grant{Publish: []string{events.BandwidthSubject}, Subscribe: []string{events.BandwidthSubject}}
}

// readBeyondInfo returns the subjects that let a user read a stream, except for the request for the stream's info. It
// is for lists of denied subjects: every process needs the info, to check that the stream exists.
func readBeyondInfo(stream string) []string {
	return slices.DeleteFunc(readSubjects(stream), func(s string) bool { return s == jsAPI+"STREAM.INFO."+stream })
}

// policy returns the NATS permissions that the policy service needs in addition to those of every service. Policy reads
// and compacts the control streams, records its decisions in them, fences hosts, queries hosts, and serves commands.
func policy() Grant {
	return Grant{
		Publish: slices.Concat(
			each(readSubjects,
				events.StreamPools, events.StreamDirectories, events.StreamInstances, events.StreamNotifications, events.StreamPositions),
			inspectSubjects(events.StreamLifecycle), each(compactSubjects, events.CompactedStreams()...),
			[]string{
				events.SnapshotSubject(events.StreamInstances, "*"),
				events.PoolsSubject, events.DirectoriesSubject, events.NotifySubject, events.LifecyclesSubject,
				api.DirectoryStatus.Subject(), api.ReportSubjects(events.ServiceReplayer),
				api.ImageList.Subject(), api.SessionList.Subject(),
				api.ContentInfo.Subject(), api.ImageInfo.Subject(), api.ImageCopy.Subject(), // to clone an image
				// A pool that follows another of the site asks here what it would ask a peer.
				api.SharedResolve.Subject(), api.SharedList.Subject(), api.HistoryRead.Subject(), rpc.PaceSubjects,
				events.FenceSubject("*"),
				jsAPI + "STREAM.PURGE." + events.StreamPositions, (&events.PositionsSwept{}).Subject(),
				api.AccessKeptOut.Subject(),
				// A policy service of release 0.6.0 needs these to compact, and to create schedules.
				"tidemark.instance.=barrier.first", "tidemark.instance.=barrier.gap", "$SYS.REQ.ACCOUNT.PING.CONNZ",
			},
		),
		Subscribe: append(api.PolicySubjects(), rpc.PaceSubjects, api.AccessKeptOut.Subject()),
	}
}

// notifier returns the NATS permissions that the notifier needs in addition to those of every service. The notifier
// reads the site's own streams, records which instances run, delivers policy's requests to the hosts, and publishes
// lifecycle events.
func notifier() Grant {
	return Grant{
		Publish: slices.Concat(
			each(readSubjects, siteStreams()...),
			// The notifier may send every request of the role Monitor, except the one that opens a backup repository.
			slices.DeleteFunc(requestsOf(api.Monitor), func(s string) bool { return s == api.RepoList.Subject() }),
			[]string{
				events.InstancesSubject, events.AckSubject, events.LifecyclesSubject, events.DeliveriesSubject,
				events.ControlSubjects("*"), events.LeasesSubject,
				events.RollCallSubject,
				rpc.PaceSubjects,
			},
		),
		Subscribe: append(api.NotifierSubjects(), events.HeartbeatSubjects("*"), api.Dashboard.Subject(), rpc.PaceSubjects),
	}
}

// requestsOf returns the subjects of the requests that are declared for a role.
func requestsOf(role api.Trait) (subjects []string) {
	for _, request := range api.All() {
		if request.Has(role) {
			subjects = append(subjects, request.Subject())
		}
	}
	return sortedSet(subjects)
}

// Operator returns the grant for all commands: every request, and reading every stream. Only the services record
// changes, so an operator publishes no fact.
func Operator(string) Grant {
	return Grant{
		Name: "operator",
		Publish: slices.Concat(readSubjects(anyStream), []string{
			jsAPI + "STREAM.NAMES", jsAPI + "STREAM.LIST", jsAPI + "INFO",
			jsAPI + "CONSUMER.NAMES.*", jsAPI + "CONSUMER.LIST.*", jsAPI + "DIRECT.GET.>", // for the stock nats command
			api.Requests, rpc.PaceSubjects,
		}),
		DenyPublish: []string{api.LogSync.Subject(), api.PeerJoin.Subject(), api.AccessKeptOut.Subject()},
		Subscribe:   append(elections(), events.HeadsSubject, events.HeartbeatSubjects("*"), events.LifecyclesSubject),
	}
}

// Monitor returns the NATS permissions of a monitor, which may send read-only requests to the services, and listen to
// heads, heartbeats and lifecycle events. A monitor may send no request to JetStream. The sender of a request chooses
// the reply subject, so it could have the server's reply stored in a journal, and the journal's writer would then stop.
func Monitor(string) Grant {
	return Grant{
		Name:      "monitor",
		Publish:   append(requestsOf(api.Monitor), rpc.PaceSubjects),
		Subscribe: []string{events.HeadsSubject, events.HeartbeatSubjects("*"), events.LifecyclesSubject},
	}
}

// UserSync returns the grant of the process that keeps the users of an external NATS server up to date (package
// usersync). It reads the peers of each pool and the invited keys, says which keys its server admits, and publishes no fact.
func UserSync(string) Grant {
	return Grant{
		Name:    "gate",
		Publish: append(each(restrictedRead, events.StreamPools, events.StreamDirectories), api.AccessKeptOut.Subject(), inboxes+".>"),
		Subscribe: []string{
			events.ElectedSubject(events.StreamPools), events.ElectedSubject(events.StreamDirectories), api.SiteIdentity.Subject(),
			api.AccessAdmitted.Subject(), api.AccessCompare.Subject(), api.AccessAccept.Subject(), api.AccessKeptOut.Subject(),
		},
	}
}

// Gateway returns the grant of a gateway, or of a program with the client library. It may find the owner of a directory
// and connect to it. The owner's end of a connection is a subject that only this client receives.
func Gateway(string) Grant {
	return Grant{
		Name:    "gateway",
		Publish: append(requestsOf(api.Gateway), rpc.PaceSubjects, api.HostSubject("*", api.ClientConn+"*")),
	}
}

// Driver returns the NATS permissions of a volume driver. A driver may do all that a gateway may, and may send the
// requests that package volume and the import of an image need. It reads no stream, and changes no pool, peer, key or
// role.
func Driver(site string) Grant {
	volumes := Grant{Publish: append(requestsOf(api.Driver), api.ReportSubjects(events.ServiceJournal))} // reports tell the free space
	return Join(RoleDriver, Gateway(site), volumes, Grant{Publish: []string{api.HostSubject("*", api.ParcelData)}})
}

// Drill returns the NATS permissions for a key that runs drills, the rehearsals of recovery plans. The key may do all
// that a monitor may. It may also send some further requests, whose effect the services confine to a drill's clones and
// results. It may not connect to a directory's owner, because the drill's guests reach their disks through their host's
// gateway.
func Drill(site string) Grant {
	return Join(RoleDrill, Monitor(site), Grant{Publish: requestsOf(api.Drill)})
}

// Directory is a directory that a peer may follow.
type Directory struct {
	ID   events.DirectoryID
	Name events.DirectoryName
}

// Peer returns the NATS permissions of another site that shares a pool. The peer may look up the pool's directories. It
// may copy the given directories, and follow their journals. A peer of several pools has the grants of all those pools;
// see [Join].
//
// The peer may publish into no stream: it reports its position to the directory's host instead. Nor may it send any
// request to JetStream, which would answer at a stream's subject too. The host reads the journal for it.
func Peer(_, pool string, directories ...Directory) Grant {
	g := peerQueries(pool, directories)
	for _, d := range directories {
		for _, request := range copyRequests() {
			g.Publish = append(g.Publish, api.HostSubject(d.ID, request))
		}
		g.Subscribe = append(g.Subscribe, events.ElectedSubject(events.JournalStream(d.Name, d.ID)))
	}
	g.Publish = sortedSet(append(g.Publish, rpc.PaceSubjects))
	g.Subscribe = sortedSet(g.Subscribe)
	return g
}

// peerQueries returns the permissions for the queries that a peer sends about a pool and the given directories before
// it copies anything. If this site does not let the peer copy a directory, the replies to these queries say why.
func peerQueries(pool string, directories []Directory) Grant {
	g := Grant{Name: "peer of pool " + pool, Publish: []string{api.SharedResolve.At(pool).Subject(), api.SharedList.At(pool).Subject()}}
	for _, d := range directories {
		for _, request := range []api.Declaration{api.DirectoryStatus, api.HistoryRead, api.SyncBeginName, api.SyncCheck} {
			g.Publish = append(g.Publish, api.HostSubject(d.ID, request))
		}
	}
	g.Publish = sortedSet(g.Publish)
	return g
}

// hello returns the permissions for two requests from a site that is or was a peer of a pool. With the hello request,
// the site reports its current address, and learns whether it is still a peer. With the other request, it ends the
// peering. Each request carries a proof of its sender; see package peers.
func hello(pool string) Grant {
	return Grant{Name: "peer of pool " + pool, Publish: []string{api.SharedHello.At(pool).Subject(), api.SharedLeave.At(pool).Subject()}}
}

// copyRequests returns the requests that a follower sends to a directory's host in order to report its position, and to
// sync and verify its copy. The queries of [peerQueries] are not included. The list is kept short, because a peer's
// grant repeats it for each directory, and each connection of the peer carries its whole grant.
func copyRequests() []api.Declaration {
	return []api.Declaration{api.PositionReport, api.PositionLast, api.SyncRequests, api.VerifyRequests}
}

// Joining returns the grant of a token's bearer, which may only request to join. The token's secret determines the
// pool.
func Joining(_, pool string) Grant {
	return Grant{Name: "token of pool " + pool, Publish: []string{api.PeerJoin.Subject()}}
}
