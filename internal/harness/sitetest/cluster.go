package sitetest

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/cluster/site"
	"tidemark/internal/harness/freeport"
	"tidemark/internal/proto/api"
	"tidemark/internal/stream/bus"
	"tidemark/internal/stream/natsd"
)

// StartCluster creates a site with the nodes n1, n2, …, each with a NATS server of its own, whose streams have three
// replicas. It returns when all of them are current. The site is stopped when the test ends.
func StartCluster(t testing.TB, name string, nodes int) []*Site {
	t.Helper()
	routes := make([]string, nodes)
	for i := range routes {
		routes[i] = FreeAddress(t)
	}
	sites := make([]*Site, nodes)
	for i := range sites {
		sites[i] = startMember(t, fmt.Sprintf("n%d", i+1), &natsd.Cluster{Name: name, Listen: routes[i], Routes: routes})
	}
	return initCluster(t, name, sites)
}

func initCluster(t testing.TB, name string, sites []*Site) []*Site {
	t.Helper()
	var self site.Site
	Eventually(t, "the cluster has its streams", func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second) // a request before the first election is lost
		defer cancel()
		err := sites[0].Bus.EnsureStreams(ctx, events.SiteStreams())
		if err == nil {
			self, err = site.Identify(ctx, sites[0].Bus, name)
		}
		return err == nil
	})
	for _, s := range sites {
		s.Node.Site = self
		Eventually(t, s.Node.Name+" sees all servers and replicas current", func() bool { return s.seesWholeCluster(t.Context(), len(sites)) })
	}
	return sites
}

// seesWholeCluster reports whether the site would survive the loss of any node.
func (s *Site) seesWholeCluster(ctx context.Context, nodes int) bool {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second) // a request during an election is lost
	defer cancel()
	all, err := s.Server.Member().Servers(ctx)
	lagging := slices.ContainsFunc(all.Servers, func(s api.Server) bool { return !s.Online || !s.Current })
	return err == nil && len(all.Servers) == nodes && !lagging && all.Short+all.Leaderless == 0
}

func startMember(t testing.TB, node string, cluster *natsd.Cluster) *Site {
	t.Helper()
	dir := t.TempDir()
	log := slog.New(slog.NewTextHandler(testWriter{t}, &slog.HandlerOptions{Level: slog.LevelInfo})).With("node", node)
	server, err := natsd.Start(t.Context(), natsd.Config{
		Name: node, Dir: dir + "/nats", Listen: "127.0.0.1:0", Sync: natsd.SyncAlways, Log: log, Cluster: cluster,
	})
	if err != nil {
		t.Fatalf("start NATS: %v", err)
	}
	t.Cleanup(server.Stop)
	b, err := bus.Connect(bus.Config{Name: node, Syncer: server, Log: log, Dial: server.Dial, Replicas: 3, Options: []nats.Option{server.InProcess()}})
	if err != nil {
		t.Fatalf("connect: %v", err)
	}
	t.Cleanup(b.Close)
	incarnation, err := site.NewID()
	if err != nil {
		t.Fatal(err)
	}
	return &Site{Bus: b, Node: site.Node{Name: node, Incarnation: incarnation, Data: dir, URL: server.URL()}, Server: server, Log: log}
}

// FreeAddress returns an unused address, which stays reserved for the test across restarts.
func FreeAddress(t testing.TB) string {
	t.Helper()
	address, err := freeport.Reserve(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return address
}

// Routes are the links between the servers of a cluster: for each node, the links from it and to it.
type Routes map[string][]*Link

// StartClusterWithRoutes is [StartCluster] with servers that reach each other only over links.
func StartClusterWithRoutes(t testing.TB, name string, nodes int) ([]*Site, Routes) {
	t.Helper()
	node := func(i int) string { return fmt.Sprintf("n%d", i+1) }
	listens := make([]string, nodes)
	for i := range listens {
		listens[i] = FreeAddress(t)
	}
	// Servers advertise each other's addresses, and would use them to bypass the links.
	nowhere := NewLink(t, "nats://"+listens[0])
	nowhere.Cut()
	routes, clusters := Routes{}, make([]*natsd.Cluster, nodes)
	for from := range clusters {
		clusters[from] = &natsd.Cluster{Name: name, Listen: listens[from], Advertise: nowhere.Addr(), Routes: []string{listens[from]}}
		for to, listen := range listens {
			if to != from {
				link := NewLink(t, "nats://"+listen)
				routes[node(from)], routes[node(to)] = append(routes[node(from)], link), append(routes[node(to)], link)
				clusters[from].Routes = append(clusters[from].Routes, link.Addr())
			}
		}
	}
	sites := make([]*Site, nodes)
	for i := range sites {
		sites[i] = startMember(t, node(i), clusters[i])
	}
	return initCluster(t, name, sites), routes
}

// Isolate drops all traffic between a node and the others. To them it appears frozen, or powered off.
func (r Routes) Isolate(node string) {
	for _, link := range r[node] {
		link.BlackHole()
	}
}

// Rejoin lets a node and all others reconnect.
func (r Routes) Rejoin(node string) {
	for _, link := range r[node] {
		link.Cut()
		link.Heal()
	}
}
