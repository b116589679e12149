package sitetest

import (
	"fmt"
	"testing"

	"tidemark/internal/stream/natsd"
)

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
