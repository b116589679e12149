package grants

import (
	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// Directory is a directory that a peer may follow.
type Directory struct {
	ID   events.DirectoryID
	Name events.DirectoryName
}

// Peer returns the grant of a site that shares a pool. It may look up the pool's directories, copy them, follow their
// journals and receive their heads. A peer of several pools has the grants of all of them; see [Join].
//
// It publishes into no stream, and reports its position to the directory's host. So whatever it has the server deliver
// to a subject of its choice, as a reply or to a consumer, was written by a service of this site for another purpose.
func Peer(_, pool string, directories ...Directory) Grant {
	g := peerQueries(pool, directories)
	for _, d := range directories {
		g.Publish = append(g.Publish, restrictedRead(events.JournalStream(d.Name, d.ID))...)
		for _, request := range copyRequests() {
			g.Publish = append(g.Publish, api.HostSubject(d.ID, request))
		}
		g.Subscribe = append(g.Subscribe, events.HeadSubject(d.ID), events.ElectedSubject(events.JournalStream(d.Name, d.ID)))
	}
	g.Publish, g.Subscribe = sortedSet(append(g.Publish, rpc.PaceSubjects)), sortedSet(g.Subscribe)
	return g
}

// peerQueries returns the grant for the queries that a peer sends before it copies anything. Their replies explain a
// refusal.
func peerQueries(pool string, directories []Directory) Grant {
	g := Grant{Name: "peer of pool " + pool, Publish: []string{api.SharedResolve(pool), api.SharedList(pool)}}
	for _, d := range directories {
		for _, request := range []string{api.DirectoryStatus, api.HistoryRead, api.SyncBegin, api.SyncCheck} {
			g.Publish = append(g.Publish, api.HostSubject(d.ID, request))
		}
	}
	g.Publish = sortedSet(g.Publish)
	return g
}

// hello returns the grant for the messages between sites that share a pool, or once did. Each request proves its
// sender; see package peers.
func hello(pool string) Grant {
	return Grant{Name: "peer of pool " + pool, Publish: []string{api.SharedGreet(pool), api.SharedLeave(pool)}}
}

// copyRequests returns the requests about a directory that its followers send, besides the queries. The list is
// minimal, because each connection of a peer carries its whole grant.
func copyRequests() []string {
	return []string{api.PositionReport, api.PositionLast, api.SyncRequests, api.VerifyRequests}
}

// Joining returns the grant of a token's bearer, which may only request to join. The token's secret determines the
// pool.
func Joining(_, pool string) Grant {
	return Grant{Name: "token of pool " + pool, Publish: []string{api.PeerJoin}}
}
