package cli

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"tidemark/cmd/tidemark/internal/server"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/auth/grants"
	"tidemark/internal/auth/keys"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/fileio"
	"tidemark/internal/base/privatefile"
	"tidemark/internal/base/redact"
	"tidemark/internal/base/wait"
	"tidemark/internal/daemon/restoreguard"
	"tidemark/internal/daemon/usersync"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/stream/bus"
)

// newAccess returns the commands for keys, the users of an external NATS server, and access after a restore.
func newAccess(c *cli) *cobra.Command {
	return group("access", "Invite, list and revoke the keys that may use the site",
		newAccessInvite(c), newAccessList(c), newAccessRevoke(c), newAccessKey(c), newAccessUsers(c), newAccessCompare(c), newAccessSign(c),
	)
}

// userKey is the public key of a user.
type userKey struct {
	User string `json:"user"`
	Key  string `json:"key"`
}

func newAccessKey(c *cli) *cobra.Command {
	return &cobra.Command{
		Use: "key FILE…", Short: "Create keys and print their public keys", Args: takes(1, keyFilesMax),
		Long: `Creates a key in each FILE that does not exist yet, with mode 0600. Prints a line
"USER KEY" for each FILE: its name without the extension, and its public key.
'tidemark access users' reads these lines. The secret seed is never printed.`,
		RunE: c.action(func(_ context.Context, files []string) error {
			var all []userKey
			for _, file := range files {
				key, err := keys.LoadOrCreate(file)
				if err != nil {
					return fault.New(fault.Usage, "%w", err)
				}
				name := strings.TrimSuffix(filepath.Base(file), filepath.Ext(file))
				all = append(all, userKey{name, key.Public()})
			}
			return c.Show(all, func(t *term.Table) {
				for _, k := range all {
					t.Row(k.User, k.Key)
				}
			})
		}),
	}
}

// keyFilesMax is far more files than a command line names in practice.
const keyFilesMax = 1 << 10

func newAccessUsers(c *cli) *cobra.Command {
	var site string
	var updater usersUpdater
	cmd := &cobra.Command{
		Use: "users LIST --site SITE", Short: "Write the users of a NATS server's configuration", Args: takes(1, 1),
		Long: `Reads a LIST of "USER KEY" lines (- is standard input) and prints the users and
their permissions for an account in the NATS server's configuration; see
deploy/nats. USER is journal, replayer, policy, notifier, node (all four),
operator (all commands), monitor (status and lists), gateway (reads and writes
images), driver (also manages them), drill (runs drills) or gate (this command with
--follow). A user may have several lines. KEY is a public key, U….

With --follow FILE the command also reads the peers, tokens and invited keys from the
running site, and keeps FILE up to date until SIGTERM. After each change it reloads
the NATS server whose process ID is in the --reload file. Its guestbook, which keeps
revoked keys out after a restore, is FILE.guests.`,
	}
	cmd.RunE = c.action(func(ctx context.Context, args []string) error {
		users, err := listedUsers(c, site, args[0])
		if err != nil {
			return err
		}
		if updater.file == "" {
			_, err = fmt.Fprint(c.Out, usersFile(site, users))
			return err
		}
		updater.site = site
		return updater.run(ctx, c, users)
	})
	f := cmd.Flags()
	f.StringVar(&site, "site", "", "name of the site")
	f.StringVar(&updater.file, "follow", "", "`file` to keep up to date, with peers, tokens and invited keys")
	f.StringVar(&updater.pidFile, "reload", "", "`file` with the process id of the NATS server")
	return cmd
}

// listedUsers reads the file named by list, which has "USER KEY" lines, and returns those users with their NATS
// permissions. They are the site's own users, which have access regardless of its peers and tokens.
func listedUsers(c *cli, site, list string) ([]grants.User, error) {
	if err := events.CheckName(site); err != nil {
		return nil, fault.New(fault.Usage, "--site: %w", err)
	}
	text, err := c.ReadText(list, userListBytesMax)
	if err != nil {
		return nil, err
	}
	listed, err := readUserKeys(text)
	if err != nil {
		return nil, err
	}
	return usersOf(site, listed)
}

// readUserKeys parses "USER KEY" lines. It skips empty lines and lines that begin with #.
func readUserKeys(text string) ([]userKey, error) {
	var all []userKey
	number := 0
	for line := range strings.Lines(text) {
		number++
		fields := strings.Fields(line)
		if len(fields) == 0 || fields[0][0] == '#' {
			continue
		}
		if len(fields) != 2 || !grants.IsUserKey(fields[1]) {
			return nil, fault.New(fault.Usage, "line %d of the list of users: it is USER and a public key (U…)", number)
		}
		if slices.ContainsFunc(all, func(k userKey) bool { return k.Key == fields[1] }) {
			return nil, fault.New(fault.Usage, "line %d of the list of users: another line has that key: each user has one of its own", number)
		}
		all = append(all, userKey{fields[0], fields[1]})
	}
	if len(all) == 0 {
		return nil, fault.New(fault.Usage, "the list of users is empty")
	}
	return all, nil
}

// usersOf gives each listed key the permissions of its user.
func usersOf(site string, listed []userKey) ([]grants.User, error) {
	var users []grants.User
	for _, k := range listed {
		grant, err := server.GrantOf(site, k.User)
		if err != nil {
			return nil, err
		}
		users = append(users, grant.User(k.Key))
	}
	return users, nil
}

// usersFile returns the text to include in an account of the NATS server's configuration.
func usersFile(site string, users []grants.User) string {
	return "# The users of site " + site + ", made by `tidemark access users`: change its list, not this.\n" +
		"users: " + grants.Configuration(users...)
}

const userListBytesMax = 1 << 20

func newAccessCompare(c *cli) *cobra.Command {
	var accept bool
	cmd := &cobra.Command{
		Use: "compare", Short: "Show how a restored backup changed access to the site", Args: takes(0, 0),
		Long: `Restoring a backup also restores the peers, tokens and keys that were removed
after it was taken, and so may 'tidemark mend'. The site's guestbook notices that, and
keeps them out. This command lists them, and says how to remove them again.

--accept admits the peers and keys that are still listed, and ends the alarm. A token
stays out. It needs the built-in operator's key, or with an external NATS server that of
an operator in its list of users. An invited key cannot accept.`,
		RunE: c.request(func(ctx context.Context, s *admin.Client, _ []string) error {
			b, err := s.Connect()
			if err != nil {
				return err
			}
			request := api.AccessCompare
			if accept {
				request = api.AccessAccept
			}
			all, err := request.Call(ctx, b.Conn(), api.Nothing{})
			if accept && fault.CodeOf(err) == fault.Denied {
				return fault.New(fault.Denied, "%w; only the site's built-in operator may accept: run this at the site's host with --creds DATA/operator.nk, "+
					"or with an external NATS server give the key of an operator in its list of users", err)
			}
			if err != nil {
				return err
			}
			if len(all) == 0 {
				return fault.New(fault.Timeout, "no process answers: is `tidemark serve` with the policy service running at %s?", redact.URL(s.URL()))
			}
			return c.Show(term.List(all), func(t *term.Table) { accessRows(t, all) })
		}),
	}
	cmd.Flags().BoolVar(&accept, "accept", false, "admit the peers and keys that are kept out, and end the alarm")
	return cmd
}

// accessRows prints, for each node, how the restore of a backup has changed the peers, tokens and keys that may use the
// site, and how to undo each change. If no node has detected a restore, it prints only that.
func accessRows(t *term.Table, all []api.AccessReport) {
	if !slices.ContainsFunc(all, func(g api.AccessReport) bool { return g.Restored || g.Damaged != "" }) {
		t.Row("the site is not older than it was")
		return
	}
	t.Row("NODE", "WHO", "NAME", "POOL", "IS", "DO")
	for _, g := range all {
		for _, change := range g.Changes {
			is := change.Change
			if change.KeptOut {
				is += ", kept out"
			}
			t.Row(g.Node, change.Kind, change.Name, change.Pool, is, change.Do)
		}
		if g.Damaged != "" {
			t.Row(g.Node, "-", "-", "-", "not known: "+g.Damaged, "check the keys and peers, then: "+hints.Command("access", "compare", "--accept"))
		}
		if g.Restored && len(g.Changes) == 0 {
			t.Row(g.Node, "-", "-", "-", "the same as before", hints.Command("access", "compare", "--accept"))
		}
	}
}

// pidBytesMax bounds the size of a PID file.
const pidBytesMax = 64

// usersUpdater keeps the users in the configuration of an external NATS server up to date.
type usersUpdater struct {
	site     string
	file     string
	pidFile  string // empty: the operator reloads the server
	reloaded bool   // the server has reloaded the file's current content
	log      *slog.Logger
}

// run connects to the site, and keeps the file of NATS users up to date until ctx ends. The file holds the site's own
// users, given in own, and the users of its peers, tokens and invited keys.
func (u *usersUpdater) run(ctx context.Context, c *cli, own []grants.User) error {
	u.log = c.Logger(slog.LevelInfo)
	to, err := c.target()
	if err != nil {
		return err
	}
	guestbook := u.file + ".guests"
	pin := bus.PinTo(restoreguard.SiteOf(guestbook))
	pin.ReadsPools = true
	credentials := bus.Config{Name: "tidemark gate", URL: to.URL(), Creds: to.Creds, CA: to.CA, Pin: pin, Log: u.log, PeerUser: true}
	b, err := admin.ConnectRetry(ctx, credentials, c.timeout)
	if errors.Is(err, bus.ErrOtherSite) {
		return fmt.Errorf("%w; if that is your new site, remove %s", err, guestbook)
	}
	if err != nil {
		return err
	}
	defer b.Close()
	if err := awaitStreams(ctx, b, u.log, events.StreamPools, events.StreamDirectories); err != nil || ctx.Err() != nil {
		return err
	}
	site := b.Site()
	for ; site.UUID == ""; site = b.Site() { // the site's first process records it after it has created the streams
		if !wait.Sleep(ctx, admin.RetryDelay) {
			return nil
		}
	}
	if site.Name != u.site {
		return fault.New(fault.Usage, "NATS at %s is that of site %s, and --site is %s", redact.URL(to.URL()), site.Name, u.site)
	}

	permitted := b.ServeIdentity(ctx, site)
	book := restoreguard.New(restoreguard.Config{
		Bus: b, Log: u.log, File: guestbook, Site: site.UUID, Name: site.Name, Node: "gate", Shares: permitted, Gate: true,
	})
	return usersync.RunGate(ctx, usersync.Config{Bus: b, Log: u.log, Site: u.site, Own: own, Guestbook: book}, u, permitted)
}

// awaitStreams waits until the streams exist or ctx ends. The site's first process creates them.
func awaitStreams(ctx context.Context, b *bus.Bus, log *slog.Logger, streams ...string) error {
	for _, stream := range streams {
		for ctx.Err() == nil {
			_, err := b.State(ctx, stream)
			if err == nil {
				break
			}
			if !errors.Is(err, bus.ErrNotFound) && fault.CodeOf(err) != fault.Timeout {
				return err
			}
			log.Info("waiting for a process of the site", "stream", stream)
			wait.Sleep(ctx, time.Second) // the loop condition checks ctx
		}
	}
	return nil
}

// SetUsers implements [usersync.Server]. It writes the users to the file, and makes the NATS server reload its
// configuration. It does nothing if the file has these users and the server has already been told to reload them.
func (u *usersUpdater) SetUsers(users []grants.User) error {
	text := usersFile(u.site, users)
	have, err := os.ReadFile(u.file)
	if err == nil && string(have) == text && u.reloaded {
		return nil
	}
	u.reloaded = false
	if err := privatefile.Replace(u.file, text); err != nil {
		return fmt.Errorf("write the users: %w", err)
	}
	if err := u.reload(); err != nil {
		return err
	}
	u.reloaded = true
	return nil
}

// reload signals the server to read its configuration again. A stopped server reads it when it starts.
func (u *usersUpdater) reload() error {
	if u.pidFile == "" {
		return nil
	}
	f, err := os.Open(u.pidFile)
	if errors.Is(err, fs.ErrNotExist) {
		u.log.Warn("the NATS server does not run", "pid_file", u.pidFile)
		return nil
	} else if err != nil {
		return fmt.Errorf("find the NATS server: %w", err)
	}
	defer func() { _ = f.Close() }() // read-only
	text, err := fileio.ReadLimited(f, pidBytesMax)
	if err != nil {
		return fmt.Errorf("find the NATS server: %w", err)
	}
	id, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil || id <= 0 {
		return fault.New(fault.Usage, "--reload %s holds no process id", u.pidFile)
	}
	if err := syscall.Kill(id, syscall.SIGHUP); err != nil && !errors.Is(err, syscall.ESRCH) {
		return fmt.Errorf("reload the NATS server: %w", err)
	}
	return nil
}
