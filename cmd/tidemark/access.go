package main

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/nats-io/nkeys"
	"github.com/spf13/cobra"

	"tidemark/events"
	"tidemark/internal/auth/grants"
	"tidemark/internal/auth/keys"
	"tidemark/internal/base/fault"
)

const (
	userOperator = "operator"
	userMonitor  = "monitor"
	userGateway  = "gateway"
	userGate     = "gate"
)

// newAccess returns the commands that configure an external NATS server.
func newAccess(c *cli) *cobra.Command {
	return group("access", "Manage keys and the users of an external NATS server",
		newAccessKey(c), newAccessUsers(c), newAccessCompare(c),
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
				key, err := keys.Keep(file)
				if err != nil {
					return fault.New(fault.Usage, "%w", err)
				}
				name := strings.TrimSuffix(filepath.Base(file), filepath.Ext(file))
				all = append(all, userKey{name, key.Public()})
			}
			return c.Show(all, func(t *Table) {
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
	var follow followedUsers
	cmd := &cobra.Command{
		Use: "users LIST --site SITE", Short: "Write the users of a NATS server's configuration", Args: takes(1, 1),
		Long: `Reads a LIST of "USER KEY" lines (- is standard input) and prints the users and
their permissions for an account in the NATS server's configuration; see
deploy/nats. USER is journal, replayer, policy, notifier, node (all four),
operator (all commands), monitor (status and lists), gateway (reads and writes
images) or gate (this command with --follow). A user may have several lines. KEY
is a public key, U….

Peers and tokens come from the site's log. With --follow FILE the command keeps
FILE up to date until SIGTERM. After each change it reloads the NATS server
whose process ID is in the --reload file.`,
	}
	cmd.RunE = c.action(func(ctx context.Context, args []string) error {
		users, err := listedUsers(c, site, args[0])
		if err != nil {
			return err
		}
		if follow.file == "" {
			_, err = fmt.Fprint(c.Out, usersFile(site, users))
			return err
		}
		follow.site = site
		return follow.run(ctx, c, users)
	})
	f := cmd.Flags()
	f.StringVar(&site, "site", "", "name of the site")
	f.StringVar(&follow.file, "follow", "", "`file` to keep up to date, peers and tokens included")
	f.StringVar(&follow.pidFile, "reload", "", "`file` with the process id of the NATS server")
	return cmd
}

// listedUsers reads the site's own users, which have access regardless of the peers and tokens in the log.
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
		if len(fields) != 2 || !nkeys.IsValidPublicUserKey(fields[1]) {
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
		grant, err := GrantOf(site, k.User)
		if err != nil {
			return nil, err
		}
		users = append(users, grant.User(k.Key))
	}
	return users, nil
}

// GrantOf returns the permissions of one of a site's own users.
func GrantOf(site, user string) (grants.Grant, error) {
	switch user {
	case userOperator:
		return grants.Operator(site), nil
	case userMonitor:
		return grants.Monitor(site), nil
	case userGateway:
		return grants.Gateway(site), nil
	case userGate:
		return grants.Gate(site), nil
	}
	if names := append(grants.Services(), grants.Node); !slices.Contains(names, user) {
		names = append(names, userOperator, userMonitor, userGate, userGateway)
		return grants.Grant{}, fault.New(fault.Usage, "user %q: the users are %s", user, strings.Join(names, ", "))
	}
	return grants.Service(site, user), nil
}

// usersFile returns the text to include in an account of the NATS server's configuration.
func usersFile(site string, users []grants.User) string {
	return "# The users of site " + site + ", made by `tidemark access users`: change its list, not this.\n" +
		"users: " + grants.Configuration(users...)
}

const userListBytesMax = 1 << 20
