package server

import (
	"errors"
	"fmt"
	"strings"
	"testing"
)

func TestServerFaults(t *testing.T) {
	t.Parallel()
	server := func(id string, change func(*monitorReply)) (m monitorReply) {
		m.url, m.ServerID, m.Cluster.Name = id, id, "c"
		m.JetStream.Config.SyncAlways, m.JetStream.Meta.Size, m.JetStream.Meta.Leader = true, 3, "a"
		if change != nil {
			change(&m)
		}
		return m
	}
	a, b, c := server("a", nil), server("b", nil), server("c", nil)
	dead := monitorReply{url: "c", err: errors.New("refused")}
	lazy := server("c", func(m *monitorReply) { m.JetStream.Config.SyncAlways = false })
	leaderless := server("c", func(m *monitorReply) { m.JetStream.Meta.Leader = "" })
	foreign := server("c", func(m *monitorReply) { m.Cluster.Name = "other" })
	grown := server("c", func(m *monitorReply) { m.JetStream.Meta.Size = 4 })
	alone := server("a", func(m *monitorReply) { m.Cluster.Name, m.JetStream.Meta.Size, m.JetStream.Meta.Leader = "", 0, "" })
	quorum := serverUse{server: "a", cluster: "c", syncs: true}
	for name, row := range map[string]struct {
		all  []monitorReply
		use  serverUse
		want string
	}{
		"healthy":                    {[]monitorReply{a, b, c}, quorum, ""},
		"dead":                       {[]monitorReply{a, b, dead}, quorum, "silent c"},
		"not syncing":                {[]monitorReply{a, b, lazy}, quorum, "unsynced c"},
		"not syncing, no connection": {[]monitorReply{a, b, lazy}, serverUse{syncs: true}, "unsynced c"},
		"relaxed":                    {[]monitorReply{lazy, dead}, serverUse{server: "a", cluster: "c"}, "silent c"},
		"relaxed, another cluster":   {[]monitorReply{a, foreign}, serverUse{server: "a", cluster: "c"}, ""},
		"cut off":                    {[]monitorReply{a, b, leaderless}, quorum, "silent c"},
		"of another cluster":         {[]monitorReply{a, b, foreign}, quorum, "unchecked c"},
		"a fourth has joined":        {[]monitorReply{a, b, grown}, quorum, "unchecked "},
		"one is named twice":         {[]monitorReply{a, b, b}, quorum, "unchecked "},
		"a single server":            {[]monitorReply{alone}, serverUse{server: "a", syncs: true}, ""},
		"another single server":      {[]monitorReply{alone}, serverUse{server: "b", syncs: true}, "unchecked "},
	} {
		var got []string
		for _, f := range serverFaults(row.all, row.use) {
			got = append(got, fmt.Sprint(f.Kind, " ", f.Of))
		}
		if strings.Join(got, ", ") != row.want {
			t.Errorf("%s: %q, want %q", name, got, row.want)
		}
	}
}
