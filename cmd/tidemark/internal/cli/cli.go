// Package cli defines the commands of tidemark and prints their results.
//
// cli.go executes one command line and has the helpers that wrap each command. Most other files are named after a noun
// (pool.go, image.go, mirror.go) and hold its commands. The commands of mirror continue in role.go, placement.go,
// trash.go and peer.go. site.go decides which site a command reaches, and advice.go completes the commands that
// messages quote. scope.go runs a command for each directory of a tree.
// examples.txt has the examples of the help texts.
package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"tidemark/cmd/tidemark/internal/contexts"
	"tidemark/cmd/tidemark/internal/flagvalue"
	"tidemark/cmd/tidemark/internal/server"
	"tidemark/cmd/tidemark/internal/term"
	"tidemark/internal/admin"
	"tidemark/internal/auth/sshsigner"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/base/quantity"
	"tidemark/internal/base/redact"
	"tidemark/internal/base/wait"
	"tidemark/internal/daemon/gctuner"
	"tidemark/internal/device"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
	"tidemark/internal/store"
	"tidemark/internal/stream/bus"
	"tidemark/internal/stream/natsd/jsfile"
	"tidemark/services/policy"
)

// Main runs the command line of this process and exits.
func Main(timeouts server.Timeouts) {
	// A host may run many helper processes for block devices. To stay small, they skip the command tree, and the tuner
	// that keeps heap in reserve.
	if device.IsHelper(os.Args) {
		os.Exit(device.RunHelper())
	}
	ctx, stop := untilSignal(context.Background())
	go gctuner.Run(ctx, store.Freed())
	code := Run(ctx, os.Args[1:], os.Stdin, os.Stdout, os.Stderr, timeouts)
	stop()
	os.Exit(code)
}

// Run runs a command line until it is done or ctx ends, and returns its exit code.
func Run(ctx context.Context, args []string, in io.Reader, out, messages io.Writer, timeouts server.Timeouts) int {
	c := &cli{In: in, Out: out, Messages: messages, timeouts: timeouts}
	return c.runLine(ctx, args)
}

// runLine runs a command line, reports its error and returns the exit code.
func (c *cli) runLine(ctx context.Context, args []string) int {
	root := newRoot(c)
	advice := &advice{cli: c}
	c.Redirect = func(text prose.Text) string { return advice.redirect(ctx, text) }
	c.adviceNote = advice.note
	err := c.execute(ctx, root, args)
	if err == nil {
		if note := advice.note(); note != "" {
			c.Infof("%s", note)
		}
		return 0
	}
	if hasNagiosFlag(args) {
		return c.pluginExit(err)
	}
	if !c.started { // cobra rejected the command line
		err = fault.New(fault.Usage, "%w; see `tidemark help`", err)
	}
	if fault.CodeOf(err) != fault.Usage && !errors.Is(err, context.Canceled) { // a usage error is about syntax, not about a site
		err = advice.redirectError(ctx, err)
	}
	c.printError(err, args)
	return fault.ExitCode(err)
}

// untilSignal returns a context that the first SIGINT or SIGTERM cancels. A second signal exits the process at once.
func untilSignal(parent context.Context) (context.Context, func()) {
	ctx, cancel := context.WithCancel(parent)
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM)
	go func() {
		if !wait.Receive(ctx, signals) {
			return
		}
		cancel()
		<-signals
		os.Exit(1)
	}()
	return ctx, func() {
		signal.Stop(signals)
		cancel()
	}
}

const defaultTimeout = 30 * time.Second

// cli is one invocation of the program: its console and the flags that all commands share.
type cli struct {
	term.Console

	natsURL string
	creds   string
	natsCA  string
	timeout time.Duration
	version bool
	yes     bool // see [cli.yesFlag]
	site    siteChoice
	// adviceNote is [advice.note].
	adviceNote func() string

	natsOptions []nats.Option // for every connection; set by runUntilDenied
	timeouts    server.Timeouts

	line   []string    // the arguments of the program
	member *treeMember // set if this runs the line for one directory of a tree

	// started is set once a command's own code runs. An error before that is a usage error.
	started bool
}

func newRoot(c *cli) *cobra.Command {
	root := &cobra.Command{
		Use:   "tidemark",
		Short: "Keep disk images safe at a second place",
		Long: `Tidemark serves disk images over NBD, logs every change to NATS JetStream before
it reaches the disk, and keeps replicas of them in the same site or another.

In place of a directory, commands take a tree (POOL/TREE/...) or a whole pool
(POOL/...). They go on after a failure, and report on each directory.

Tables leave out columns that do not fit the terminal, and show … in the header.
Piped output and -o json are complete.

Exit codes: 0 done, 1 failed, 2 wrong usage, 3 not found, 4 already exists,
5 refused in this state, 6 timed out or no answer.`,
		SilenceErrors: true,
		SilenceUsage:  true,
	}
	root.SetIn(c.In)
	root.SetOut(c.Out)
	root.SetErr(c.Messages)
	c.register(root.PersistentFlags())
	c.site.register(root)
	root.Flags().BoolVar(&c.version, "version", false, "show the program's version")
	root.AddCommand(
		newServe(c), newGateway(c), newClient(c), newConfig(c), newDemo(c), newStatus(c), newDF(c),
		newGuest(c), newPool(c), newDir(c), newImage(c), newSnap(c), newClone(c), newFlatten(c), newJournal(c), newMirror(c), newCluster(c),
		newCommit(c), newJob(c), newScrub(c), newHistory(c), newMark(c), newSchedule(c), newRestore(c), newBackup(c),
		newNotify(c), newSalvage(c),
		newWebhook(c), newEvents(c), newDecode(c), newBench(c), newAccess(c), newHealth(c), newMend(c), newVersion(c), newMan(c), newDrill(c),
		newFailover(c), newFailback(c), newPlan(c), newContext(c), newMap(c), newUnmap(c), newFreezer(c), newDockerPlugin(c),
	)
	c.addQuestions(root)
	c.addScopes(root)
	addHelp(c, root)
	addSynonyms(root)
	return root
}

// register defines the flags that all commands share.
func (c *cli) register(flags *pflag.FlagSet) {
	flags.StringVar(&c.natsURL, "nats-url", admin.DefaultURL, "the site's NATS server, or @FILE that holds its URL (env TIDEMARK_NATS_URL)")
	flags.StringVar(&c.creds, "creds", "", "NATS credentials: `file` with a user's seed, or .creds (env TIDEMARK_CREDS)")
	flags.StringVar(&c.natsCA, "nats-ca", "", "PEM `file` with the CA certificates for NATS servers (env TIDEMARK_NATS_CA; default: the system's)")
	flags.StringVarP(&c.Format, "output", "o", term.FormatTable, "how to print results: table or json")
	flagvalue.DurationVar(flags, &c.timeout, "timeout", defaultTimeout, "how long to wait for answers")
	flags.BoolVar(&c.NoProgress, "no-progress", false, "do not show the progress of long work")
	c.natsURL = envOr("TIDEMARK_NATS_URL", admin.DefaultURL)
	c.creds = envOr("TIDEMARK_CREDS", "")
	c.natsCA = envOr("TIDEMARK_NATS_CA", "")
	flags.Lookup("nats-url").DefValue = redact.URL(c.natsURL) // the help shows it
}

// execute runs the command that args name. It checks for a misspelt subcommand itself, before cobra runs. Cobra would
// instead report the flags of the misspelt command as unknown, or print the help of the parent command and succeed.
func (c *cli) execute(ctx context.Context, root *cobra.Command, args []string) error {
	if len(args) > 0 && strings.HasPrefix(args[0], cobra.ShellCompRequestCmd) {
		c.addCompletion(root)
	} else if cmd, rest, _ := root.Find(args); isGroup(cmd) { // Find fails only for an unknown command
		err := cmd.ParseFlags(rest) // cobra parses them again, and reports the error
		if words := cmd.Flags().Args(); len(words) > 0 {
			return unknownCommand(cmd, words[0])
		}
		if err == nil && c.version {
			args = []string{"version"}
		}
	}
	c.line = args
	root.SetArgs(args)
	return root.ExecuteContext(ctx)
}

// eachCommand visits a command and all commands below it.
func eachCommand(cmd *cobra.Command, visit func(*cobra.Command)) {
	visit(cmd)
	for _, sub := range cmd.Commands() {
		eachCommand(sub, visit)
	}
}

// envOr returns an environment variable or a default. It trims the white space that an environment file may leave.
func envOr(name, otherwise string) string {
	return cmp.Or(strings.TrimSpace(os.Getenv(name)), otherwise)
}

// group returns a command that only holds others.
func group(use, short string, commands ...*cobra.Command) *cobra.Command {
	cmd := &cobra.Command{Use: use, Short: short}
	cmd.AddCommand(commands...)
	cmd.RunE = func(_ *cobra.Command, _ []string) error {
		names := lists.Map(cmd.Commands(), (*cobra.Command).Name)
		return fmt.Errorf("%s needs a command: one of %s", cmd.CommandPath(), strings.Join(names, ", "))
	}
	return cmd
}

// isGroup reports whether a command only holds others, and takes no arguments of its own.
func isGroup(cmd *cobra.Command) bool { return cmd.HasSubCommands() && cmd.Use == cmd.Name() }

// action returns a cobra run function that validates the flags that all commands share, and then calls f. If NATS
// denies the command a permission, the command fails at once: see [cli.runUntilDenied].
func (c *cli) action(f func(ctx context.Context, args []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		c.started = true
		// If this run is for one directory of a tree, the command for the whole tree has already checked the flags, and
		// watches for denied permissions.
		if c.member != nil {
			return f(cmd.Context(), args)
		}
		if err := c.checkFlags(); err != nil {
			return err
		}
		return c.runUntilDenied(cmd.Context(), func(ctx context.Context) error { return f(ctx, args) })
	}
}

// checkFlags validates the flags that all commands share. If --nats-url has the form @FILE, checkFlags replaces it with
// the URL in that file.
func (c *cli) checkFlags() (err error) {
	switch {
	case c.Format != term.FormatTable && c.Format != term.FormatJSON:
		return fault.New(fault.Usage, "--output %q: it is table or json", c.Format)
	case c.timeout <= 0:
		return fault.New(fault.Usage, "--timeout %s: it must be more than zero", c.timeout)
	}
	if c.site.changed(contextFlag) {
		return c.site.checkAlone()
	}
	if file, ok := strings.CutPrefix(c.natsURL, "@"); ok {
		c.site.urlFile = file
	}
	c.natsURL, err = admin.ExpandURL(c.natsURL)
	return err
}

// siteFunc is the work of a command that talks to the site.
type siteFunc func(ctx context.Context, s *admin.Client, args []string) error

// withClient is [cli.action] with a client for the site, which connects when it is first used.
func (c *cli) withClient(f siteFunc) func(*cobra.Command, []string) error {
	return c.action(func(ctx context.Context, args []string) error {
		s := c.client()
		defer s.Close()
		return f(ctx, s, args)
	})
}

// request is [cli.withClient] with a deadline of --timeout.
func (c *cli) request(f siteFunc) func(*cobra.Command, []string) error {
	return c.withClient(func(ctx context.Context, s *admin.Client, args []string) error {
		ctx, cancel := context.WithTimeout(ctx, c.timeout)
		defer cancel()
		return f(ctx, s, args)
	})
}

// named adapts f to a command whose first argument is a name, such as that of an image. The returned function parses
// that argument with parse, and calls f with the parsed name and with all arguments, including the first.
func named[Name any](parse func(string) (Name, error), f func(context.Context, *admin.Client, Name, []string) error) siteFunc {
	return func(ctx context.Context, s *admin.Client, args []string) error {
		name, err := parse(args[0])
		if err != nil {
			return err
		}
		return f(ctx, s, name, args)
	}
}

// takes returns a validator that requires a number of arguments from least to most, inclusive. The validator's error
// shows the command's usage line, or points out a size that was typed as two words, such as "1 GiB".
func takes(least, most int) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) < least || len(args) > most {
			for _, arg := range args {
				if quantity.IsSizeUnit(arg) {
					return fmt.Errorf("%q stands alone: write a size as one word, like 1%s", arg, arg)
				}
			}
			return fmt.Errorf("%s where %s is expected", quantity.Count(len(args), "argument", "arguments"), cmd.UseLine())
		}
		return nil
	}
}

// clientConfig returns the configuration of a client for the command's site. If the site cannot be chosen, for example
// because a stored context is damaged, the configuration carries that error. The stored contexts are read only on
// demand, so a command that uses no site does not depend on them.
func (c *cli) clientConfig() admin.Config {
	to, err := c.target()
	cfg := c.configOf(to)
	if keyless := to.Creds == "" && to.SSH == ""; keyless && to.SiteUUID != "" { // another site would refuse a key
		cfg.Pin = bus.PinTo(to.SiteUUID)
	}
	cfg.OnlyAt = c.site.onlyAt
	cfg.Err = err
	cfg.Unselected = c.unselected()
	return cfg
}

// configOf returns the configuration of a client that reaches a site with the given address and key. If the context has
// an ssh login in place of a key, the client has its signatures made at that login's host.
func (c *cli) configOf(to contexts.Context) admin.Config {
	cfg := admin.Config{
		URL: to.URL(), Creds: to.Creds, CA: to.CA, Context: to.Name,
		Options: c.natsOptions, Timeouts: c.timeouts.Timeouts, ReadState: policy.ReadSiteState,
	}
	if to.SSH != "" {
		cfg.Signer = &sshsigner.Signer{Login: to.SSH}
	}
	return cfg
}

func (c *cli) clientOf(to contexts.Context) *admin.Client { return admin.New(c.configOf(to)) }

// client returns a client for the command's site, which the caller must close. A command line that names a tree of
// directories runs once for each directory, and all those runs share one connection.
func (c *cli) client() *admin.Client {
	if c.member != nil {
		return c.member.run.site.Borrow()
	}
	return admin.New(c.clientConfig())
}

// printError prints an error as one line, in JSON if that was requested.
func (c *cli) printError(err error, args []string) {
	message := term.OneLine(err.Error())
	if errors.Is(err, context.Canceled) {
		message = "interrupted"
	}
	if c.JSON() || hasJSONFlag(args) {
		line, _ := json.Marshal(map[string]any{ // strings always encode
			"error": map[string]string{"code": string(fault.CodeOf(err)), "message": message},
		})
		_, _ = fmt.Fprintf(c.Messages, "%s\n", line)
		return
	}
	c.Print("tidemark: " + message)
}

// hasJSONFlag searches for -o json in a command line that may have been parsed only in part.
func hasJSONFlag(args []string) bool {
	for i, arg := range args {
		switch arg {
		case "-ojson", "-o=json", "--output=json":
			return true
		case "-o", "--output":
			if i+1 < len(args) && args[i+1] == term.FormatJSON {
				return true
			}
		}
	}
	return false
}

// runUntilDenied runs a command, and makes it fail at once if NATS denies it a permission. NATS reports a denial only
// to the connection's error handler, so the command would otherwise wait for a reply until it timed out.
//
// A denied API request fails only that request, because commands like status can do without some answers. Any other
// denial cancels the whole command, because the JetStream client offers no way to fail a single request.
func (c *cli) runUntilDenied(ctx context.Context, command func(context.Context) error) error {
	var denials rpc.Denials
	ctx, cancel := context.WithCancelCause(denials.Watch(ctx))
	defer cancel(nil)
	onError := func(_ *nats.Conn, _ *nats.Subscription, err error) {
		if !errors.Is(err, nats.ErrPermissionViolation) {
			return
		}
		detail := strings.TrimPrefix(err.Error(), nats.ErrPermissionViolation.Error()+": ")
		denied := fault.New(fault.Denied, "the user of %s has no permission for this command (NATS: %s): set --creds to the operator's key, "+
			"or --context to a context from `access invite operator`; root at the site's host needs no context", c.keyName(), detail)
		subject, _ := jsfile.DeniedSubject(err)
		isAPIRequest := strings.HasPrefix(subject, strings.TrimSuffix(api.Requests, ">"))
		if isAPIRequest {
			denials.Deny(subject, denied)
		} else {
			cancel(denied)
		}
	}
	c.natsOptions = []nats.Option{nats.ErrorHandler(onError)}

	err := command(ctx)
	cause := context.Cause(ctx)
	// A command that follows a stream returns nil when its context ends.
	noOwnError := err == nil || errors.Is(err, context.Canceled)
	if fault.CodeOf(cause) == fault.Denied && noOwnError {
		return cause
	}
	return err
}
