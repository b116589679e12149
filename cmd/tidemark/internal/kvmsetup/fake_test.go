package kvmsetup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"tidemark/events"
	"tidemark/internal/base/lists"
	"tidemark/internal/proto/api"
)

// network has hosts whose programs are models. A host's name is also its site's name and its address.
type network struct {
	t     *testing.T
	hosts map[string]*fakeHost
	made  int // numbers identities and keys
	// programs counts the programs that have run. From number failFrom on, if that is not zero, all fail.
	programs, failFrom int
}

type fakeHost struct {
	*network
	name, root string
	identity
	// refuses fails each program whose command line has this text.
	refuses string

	pools       map[string][]directory
	peers       []peer
	follows     []string
	schedules   []api.Schedule
	keys        []api.AccessKey
	contexts    map[[2]string]storedContext // by folder and name; Creds is the key itself
	active      map[string]bool
	restarted   []string
	guests      []string // the exposed ones
	reporting   []string // those with the user's policy report
	guestsError error
	selinux     bool
	ssh         []string // the last arguments
}

func newNetwork(t *testing.T) *network { return &network{t: t, hosts: map[string]*fakeHost{}} }

func (n *network) number(kind string) string {
	n.made++
	return fmt.Sprint(kind, n.made)
}

// install puts a new host at an address, and starts its site.
func (n *network) install(name, address string) *fakeHost {
	h := n.blank(address)
	h.must("site " + name + " " + address)
	return h
}

func (n *network) blank(address string) *fakeHost {
	n.hosts[address] = &fakeHost{
		network: n, name: address, root: n.t.TempDir(),
		pools: map[string][]directory{}, contexts: map[[2]string]storedContext{}, active: map[string]bool{},
	}
	return n.hosts[address]
}

// paired returns the hosts of the guide.
func paired(t *testing.T) (east, west *fakeHost) {
	n := newNetwork(t)
	east, west = n.install("east", "east"), n.install("west", "west")
	west.must("pair vms root@east")
	return east, west
}

func (h *fakeHost) setup(input string, args ...string) result {
	var out, messages strings.Builder
	s := setup{machine: h, root: h.root, hostname: h.name, isRoot: true, in: strings.NewReader(input), out: &out, messages: &messages}
	code := s.main(h.t.Context(), args)
	return result{out.String(), messages.String(), code}
}

func (h *fakeHost) must(line string) result {
	h.t.Helper()
	r := h.setup("", words(line)...)
	if r.code != 0 {
		h.t.Fatalf("%s at %s: %+v", line, h.name, r)
	}
	return r
}

func (h *fakeHost) fails(line, want string) result {
	h.t.Helper()
	r := h.setup("", words(line)...)
	if r.code != exitFailed || !strings.Contains(r.messages, want) {
		h.t.Fatalf("%s at %s must fail with %q: %+v", line, h.name, want, r)
	}
	return r
}

func (h *fakeHost) file(name string) string {
	text, _ := os.ReadFile(filepath.Join(h.root, name))
	return string(text)
}

func (h *fakeHost) put(name, text string) {
	if err := (setup{root: h.root}).write(name, text); err != nil {
		h.t.Fatal(err)
	}
}

// state is all that a refused or repeated command must leave alone.
func (h *fakeHost) state() string {
	return fmt.Sprint(h.pools, h.peers, h.follows, h.keys, h.contexts, h.file(gatewaySettings), h.file(replacementFile))
}

var shellWord = regexp.MustCompile(`'[^']*'|\S+`)

func words(line string) []string {
	return lists.Map(shellWord.FindAllString(line, -1), func(word string) string { return strings.Trim(word, "'") })
}

func (h *fakeHost) canListen(_ context.Context, host string) error {
	switch {
	case host == h.name:
		return nil
	case h.hosts[host] != nil:
		return errors.New("cannot assign requested address")
	}
	return &net.DNSError{IsNotFound: true}
}

func (h *fakeHost) awaitListener(ctx context.Context, address string) error {
	return host{}.failure(h.run(ctx, "", "connect", address))
}

// runningDomains prints libvirt's status files.
func (h *fakeHost) runningDomains() (r result) {
	if h.guestsError != nil {
		return result{messages: h.guestsError.Error(), code: exitFailed}
	}
	for policy, names := range map[string][]string{"": h.guests, "report": h.reporting} {
		for _, name := range names {
			r.out += fmt.Sprintf(`<!-- a warning --><domstatus><domain><name>%s</name><uuid>u</uuid>
				<metadata><guest xmlns="urn:tidemark:guest:1" directory="vms/a" gateway="/g" uuid="u" policies="none"/></metadata><devices><disk>
				<driver error_policy=%q/><source protocol="nbd" name="vms/a/vda"><host socket="/g"/></source></disk></devices></domain></domstatus>`, name, policy)
		}
	}
	return r
}

func (h *fakeHost) loadSELinux(context.Context) error {
	h.selinux = true
	return nil
}

func refusal(code string) result {
	return result{messages: `{"error":{"code":"` + code + `","message":"` + code + `"}}` + "\n", code: exitFailed}
}

func reply(v any) result {
	text, _ := json.MarshalIndent(v, "", "  ")
	return result{out: string(text) + "\n"}
}

func succeedsIf(ok bool) result {
	if ok {
		return result{}
	}
	return result{code: exitFailed}
}

const capabilities = `<capabilities><host>
<secmodel><model>apparmor</model></secmodel>
<secmodel><model>selinux</model><baselabel type="kvm">system_u:system_r:svirt_t:s0</baselabel></secmodel>
<secmodel><model>dac</model><baselabel type="kvm">+107:+108</baselabel><baselabel type="qemu">+107:+108</baselabel></secmodel>
</host></capabilities>`

func (h *fakeHost) run(ctx context.Context, input string, args ...string) result {
	h.programs++
	interrupted := h.failFrom > 0 && h.programs >= h.failFrom
	if interrupted || (h.refuses != "" && strings.Contains(strings.Join(args, " "), h.refuses)) {
		return refusal("timeout")
	}
	last := args[len(args)-1]
	switch args[0] {
	case "ssh":
		h.ssh = args
		r := h.hosts[args[len(args)-2]].run(ctx, input, words(last)...)
		r.out = strings.Repeat("Welcome\n", min(1, len(r.out))) + r.out
		return r
	case program:
		return h.setup(input, args[1:]...)
	case "env":
		return h.withContexts(strings.TrimPrefix(args[1], "XDG_CONFIG_HOME="), input, args[3:])
	case "tidemark":
		return h.tidemark(input, args[1:])
	case "systemctl":
		return h.systemctl(args[1:])
	case "virsh":
		return result{out: capabilities}
	case "id":
		return result{out: "user-" + last + "\n"}
	case "sh":
		if last == printRunningDomains {
			return h.runningDomains()
		}
		return result{out: "/root\n"}
	case "test":
		return succeedsIf((h.file(last) == "") == (args[1] == "!"))
	case "cat":
		return result{out: h.file(last)}
	case "dd":
		h.put(strings.TrimPrefix(args[1], "of="), input)
	case "mv":
		return succeedsIf(os.Rename(h.root+args[1], h.root+last) == nil)
	case "rm":
		return succeedsIf(os.RemoveAll(h.root+last) == nil)
	case "apparmor_parser":
		h.restarted = append(h.restarted, last)
	case "mkdir":
		return succeedsIf(os.MkdirAll(h.root+last, 0o755) == nil)
	case "chown", "sync", "connect":
	default:
		h.t.Fatalf("no model of %q", args)
	}
	return result{}
}

func (h *fakeHost) systemctl(args []string) result {
	switch args[0] {
	case "--quiet":
		return succeedsIf(h.active[args[2]])
	case "restart":
		h.restarted = append(h.restarted, args[1])
	case "enable":
		for _, unit := range args[2:] {
			h.active[unit] = true
			if name, isSite := strings.CutPrefix(unit, "tidemark-site@"); isSite && h.UUID == "" {
				h.identity = identity{strings.TrimSuffix(name, ".service"), h.number("uuid")}
			}
		}
	}
	return result{}
}

// running returns the host of the site with an identity, or nil.
func (n *network) running(uuid string) *fakeHost {
	found, _ := lists.Find(slices.Collect(maps.Values(n.hosts)), func(h *fakeHost) bool { return h.UUID == uuid })
	return found
}

func (h *fakeHost) tidemark(input string, args []string) result {
	switch {
	case args[0] == "access":
		return reply([]api.AccessKey{{Key: args[2]}})
	case args[0] == "config":
		return succeedsIf(strings.HasPrefix(h.file(strings.TrimSuffix(args[2], ".toml")), "https:"))
	case h.UUID == "":
		return refusal("timeout")
	}
	args = args[2:]
	switch args[0] + " " + args[1] {
	case "status -o":
		return reply(map[string]any{"site": h.identity, "peers": h.peers})
	case "notify test":
		return result{out: "sent from " + h.Name + "\n"}
	case "pool create":
		if h.pools[args[2]] != nil {
			return refusal("exists")
		}
		h.pools[args[2]] = []directory{}
	case "access invite":
		key := api.AccessKey{Name: args[4], Role: args[2], Key: h.number("key")}
		h.keys = append(h.keys, key)
		return reply(map[string]string{"token": h.name + " " + key.Key})
	case "access list":
		return reply(h.keys)
	case "access revoke":
		h.keys = slices.DeleteFunc(h.keys, func(k api.AccessKey) bool { return k.Name == args[2] })
	case "mirror peer":
		return h.peerCommand(input, args[2], args[3], args[4:])
	case "mirror add":
		h.follows = slices.Compact(slices.Sorted(slices.Values(append(h.follows, args[2]))))
	case "mirror status":
		return reply(h.pools[args[2]])
	case "mirror available":
		var available []api.AvailableDirectory
		for _, p := range h.peers {
			if p.Pool == args[2] && h.running(p.UUID) == nil {
				available = append(available, api.AvailableDirectory{Site: p.Name, Error: "no answer"})
			}
		}
		return reply(available)
	case "pool list":
		return reply(lists.Map(slices.Sorted(maps.Keys(h.pools)), func(name string) api.Pool { return api.Pool{Pool: name} }))
	case "schedule create":
		if len(h.schedules) > 0 {
			return refusal("exists")
		}
		h.schedules = []api.Schedule{{Name: args[3], Backup: events.BackupSettings{Repo: args[slices.Index(args, "--backup")+1]}}}
	case "schedule list":
		return reply(h.schedules)
	case "mirror defaults", "mirror set", "backup reload", "backup init", "backup list":
	default:
		h.t.Fatalf("no model of tidemark %q", args)
	}
	return reply([]string{})
}

func (h *fakeHost) peerCommand(input, verb, pool string, args []string) result {
	switch {
	case verb == "import-token":
		source := h.hosts[strings.TrimSpace(input)]
		for _, sides := range [][2]*fakeHost{{source, h}, {h, source}} {
			at, other := sides[0], sides[1]
			if slices.ContainsFunc(at.peers, func(p peer) bool { return p.Pool == pool && p.isEarlier(other.identity) }) {
				return refusal("exists")
			}
			if added := (peer{pool, other.UUID, other.Name}); !slices.Contains(at.peers, added) {
				at.peers = append(at.peers, added)
			}
		}
		h.pools[pool] = append([]directory{}, h.pools[pool]...)
	case h.pools[pool] == nil:
		return refusal("not_found")
	case verb == "create-token":
		return reply(map[string]string{"token": h.name})
	case verb == "remove":
		h.peers = slices.DeleteFunc(h.peers, func(p peer) bool { return p.Pool == pool && p.UUID == args[0] })
	}
	return result{}
}

func (h *fakeHost) withContexts(folder, input string, args []string) result {
	switch {
	case args[0] == "--context":
		return h.logIn(h.contexts[[2]string{folder, args[1]}])
	case args[1] == "list":
		var all []storedContext
		for at, c := range h.contexts {
			if at[0] == folder {
				all = append(all, c)
			}
		}
		return reply(all)
	}
	added, at := storedContext{Name: args[2]}, [2]string{folder, args[2]}
	if h.contexts[at].Name != "" && !slices.Contains(args, "--force") {
		return refusal("exists")
	}
	address, key, _ := strings.Cut(strings.TrimSpace(input), " ")
	if args[3] == "--ssh" {
		added.SSH = args[4]
		address = strings.Trim(strings.TrimSuffix(strings.TrimPrefix(added.SSH, "root@"), ":2222"), "[]")
	}
	if h.hosts[address] == nil {
		return refusal("timeout")
	}
	added.SiteUUID, added.URLs, added.Creds = h.hosts[address].UUID, []string{address}, key
	h.contexts[at] = added
	return result{}
}

func (h *fakeHost) logIn(c storedContext) result {
	to := h.running(c.SiteUUID)
	switch {
	case to == nil:
		return refusal("timeout")
	case c.SSH == "" && !slices.ContainsFunc(to.keys, func(k api.AccessKey) bool { return k.Key == c.Creds }):
		return refusal("denied")
	}
	return reply([]string{})
}
