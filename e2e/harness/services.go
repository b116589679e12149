package harness

import (
	"path/filepath"
	"testing"
)

// Nodes is a site whose log, policy and notifier are one process, and whose nodes, which
// follow directories, are one each.
type Nodes struct {
	*Site
	Parts map[string]*Process // by node
}

// Place is what dirmap says of a directory.
type Place struct {
	State string `json:"state"`
	Node  string `json:"node"` // empty while it has no host
	Epoch uint64 `json:"epoch"`
}

// Quartet is a site of four processes, one for each service, of which the first embeds
// the NATS server.
type Quartet struct {
	*Site
	Parts map[string]*Process
	flags map[string][]string
}

// Step is a moment of an acquire, by the subject of the message that it begins with.
type Step struct{ Name, Subject string }

// FencedSite is a site whose journal service is a process of its own, so that the owner
// of a directory can be stopped while the log goes on.
func FencedSite(t *testing.T) (s *Site, owner *Process) {
	t.Helper()
	s = NewSite(t, "east")
	log := s.Serve("log", "--services", "replayer,policy,notifier", "--nats-listen", s.NATS, "--nbd", "unix:"+s.Socket+"-2", "--http", s.HTTP)
	owner = s.Serve("owner", "--services", "journal", "--nats-url", s.URL(), "--nbd", "unix:"+s.Socket, "--http", "")
	log.AwaitReady(t)
	owner.AwaitReady(t)
	s.Process = owner
	return s, owner
}

func NewNodes(t *testing.T, name string, names ...string) *Nodes {
	t.Helper()
	s := NewSite(t, name)
	n := &Nodes{s, map[string]*Process{}}
	s.Process = s.Serve("log", "--services", "journal,policy,notifier", "--nats-listen", s.NATS, "--nbd", "unix:"+s.Socket, "--http", s.HTTP)
	s.AwaitReady(t)
	for _, node := range names {
		n.Parts[node] = s.ServeAt(filepath.Join(s.Dir, node), node, "--node", node, "--services", "replayer",
			"--nats-url", s.URL(), "--nbd", "unix:"+n.SocketOf(node), "--http", "")
		n.Parts[node].AwaitReady(t)
	}
	return n
}

func (n *Nodes) SocketOf(node string) string { return filepath.Join(n.Dir, node+"-nbd") }

// AwaitAt waits until a directory is mapped to another node than one, and returns where.
func (n *Nodes) AwaitAt(dir, not string) Place {
	n.T.Helper()
	var p Place
	Await(n.T, WaitTimeout, dir+" is followed elsewhere than at "+not, func() (err error) {
		p, err = Try[Place](n.Site, "mirror", "dirmap", dir)
		if err != nil {
			return err
		}
		return Unless(p.State == "mapped" && p.Node != "" && p.Node != not, "it is %+v", p)
	})
	return p
}

func NewQuartet(t *testing.T, name string) *Quartet {
	t.Helper()
	s := NewSite(t, name)
	common := []string{"--nats-url", s.URL(), "--http", ""}
	q := &Quartet{Site: s, Parts: map[string]*Process{}, flags: map[string][]string{
		"policy":   {"--services", "policy", "--nats-listen", s.NATS, "--http", ""},
		"notifier": append([]string{"--services", "notifier"}, common...),
		"journal":  append([]string{"--services", "journal", "--nbd", "unix:" + s.Socket}, common...),
		"replayer": append([]string{"--services", "replayer", "--nbd", "unix:" + filepath.Join(s.Dir, "ro")}, common...),
	}}
	for _, part := range []string{"policy", "notifier", "journal", "replayer"} {
		q.Launch(part)
	}
	for _, p := range q.Parts {
		p.AwaitReady(t)
	}
	return q
}

func (q *Quartet) Launch(part string) { q.Parts[part] = q.Serve(part, q.flags[part]...) }

// StepsOf returns the steps of an acquire by a service, of a directory that begins with a
// fact.
func StepsOf(service, begins string) []Step {
	return []Step{
		{"wanted", "tidemark.directory.*.*." + begins},
		{"mapped", "tidemark.directory.*.*.directory_mapped"},
		{"requested", "tidemark.notify.>"},
		{"delivered", "tidemark.control.*." + service},
		{"acknowledged", "tidemark.ack.>"},
	}
}
