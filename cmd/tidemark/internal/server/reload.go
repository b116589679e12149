package server

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"

	"golang.org/x/term"

	"tidemark/internal/base/wait"
	"tidemark/internal/feature/backup"
	"tidemark/internal/proto/hints"
)

// repoLoader gives a process the repositories that its configuration and its folder of repositories name. It reads only
// files that the host's administrator has chosen: a request can trigger a reload, but cannot name a file.
type repoLoader struct {
	configured func() ([]string, error) // the values of --backup-repo, as they are now
	folder     string
	log        *slog.Logger
	into       *backup.Repositories

	mu       sync.Mutex
	files    map[string]*repoFile // by name
	reported map[string]string    // the problems that are in the log
}

// ConfigError says that the configuration file has become unusable. Err may quote a secret, so only the log gets it.
type ConfigError struct {
	File string
	Err  error
}

func (e ConfigError) Error() string {
	return e.File + " is not valid: the node's log says why, and so does `tidemark config check` there"
}

// openRepositories returns the backup repositories of the process, which come from --backup-repo and from the files in
// the data folder's subfolder of repositories. An invalid file in that subfolder does not keep the site from starting.
// A process that hosts no directories gets no repositories.
func (cfg *Config) openRepositories(log *slog.Logger) *backup.Repositories {
	l := &repoLoader{
		configured: cfg.BackupRepos, folder: filepath.Join(cfg.data, hints.RepositoriesFolder), log: log,
		into: backup.NewRepositories(), files: map[string]*repoFile{},
	}
	if !cfg.hostsDirectories() {
		return l.into
	}
	if l.configured == nil {
		l.configured = func() ([]string, error) { return cfg.backups.given, nil }
	}
	for name, file := range cfg.backups.files {
		l.add(name, file)
	}
	l.into.Load = l.load
	l.into.Reload()
	return l.into
}

func (l *repoLoader) add(name string, file *repoFile) {
	l.files[name] = file
	l.into.Add(backup.NewRepository(name, file.access))
}

// load reads the settings of the backup repositories again, and adds the repositories that are new. It implements
// [backup.Repositories].Load. It returns the problems by the repository's name, and under "" the problems that concern
// no single repository. An invalid file changes nothing, and does not keep the other files from being loaded.
func (l *repoLoader) load() map[string]string {
	l.mu.Lock()
	defer l.mu.Unlock()
	problems := map[string]string{}
	paths, incomplete := l.paths()
	if incomplete != nil {
		problems[""] = strings.ReplaceAll(incomplete.Error(), "\n", "; ")
	}
	for name, candidates := range paths {
		if err := l.adopt(name, candidates, incomplete == nil); err != nil {
			problems[name] = err.Error()
		}
	}

	// Log the new problems. Only the log gets the details of a ConfigError, which may quote a secret.
	detailed := maps.Clone(problems)
	if invalid, ok := errors.AsType[ConfigError](incomplete); ok {
		detailed[""] = invalid.Err.Error()
	}
	for name, problem := range detailed {
		if problem != l.reported[name] {
			l.log.Warn("a setting of backup repositories is not used", "repo", name, "error", problem)
		}
	}
	l.reported = detailed
	return problems
}

// adopt adds the backup repository with the given name, unless it is known already. paths are the files that describe
// the repository, and adopt fails unless they are all the same, valid file. If the repository is known and mayMove is
// set, the repository reads its settings from this file from now on.
func (l *repoLoader) adopt(name string, paths []string, mayMove bool) error {
	paths = slices.CompactFunc(paths, isSameFile)
	if len(paths) > 1 {
		return fmt.Errorf("both %s and %s describe %s: remove one", paths[0], paths[1], name)
	}
	file := &repoFile{path: paths[0]}
	if _, err := file.access(); err != nil {
		return err
	}
	if known := l.files[name]; known == nil {
		l.add(name, file)
		l.log.Info("added a backup repository", "repo", name, "file", paths[0])
	} else if mayMove {
		known.moveTo(paths[0])
	}
	return nil
}

func isSameFile(a, b string) bool {
	one, errA := os.Stat(a)
	other, errB := os.Stat(b)
	return errA == nil && errB == nil && os.SameFile(one, other)
}

// paths returns the files that describe each backup repository, by the repository's name. They come from --backup-repo
// and from the folder of repositories. With an error, paths still returns the files that it has found.
func (l *repoLoader) paths() (map[string][]string, error) {
	paths := map[string][]string{}
	given, readErr := l.configured()
	named, parseErr := parseRepos(given)
	for name, path := range named {
		paths[name] = []string{path}
	}

	entries, err := os.ReadDir(l.folder)
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	for _, e := range entries {
		extension := filepath.Ext(e.Name())
		path := filepath.Join(l.folder, e.Name())
		name := strings.TrimSuffix(e.Name(), extension)
		hidden := e.Name()[0] == '.'
		isConfig := slices.Contains([]string{".toml", ".yaml", ".yml"}, strings.ToLower(extension))
		switch {
		case hidden || !isConfig: // such as an editor's temporary file
		case isRepoName(name):
			paths[name] = append(paths[name], path)
		default:
			err = fmt.Errorf("%q: a repository has %s", path, repoNameRule)
		}
	}
	return paths, errors.Join(readErr, parseErr, err)
}

// reloadOnHangup starts a goroutine that reloads the backup repositories at each SIGHUP, until ctx ends. The kernel
// also sends SIGHUP when the process loses its terminal. In that case, the goroutine stops the process instead.
func (p *process) reloadOnHangup(ctx context.Context) {
	hasTerminal := func() bool { return slices.ContainsFunc([]int{0, 1, 2}, term.IsTerminal) }
	attached := hasTerminal() && !signal.Ignored(syscall.SIGHUP) // nohup ignores the signal
	hangups := make(chan os.Signal, 1)
	signal.Notify(hangups, syscall.SIGHUP) // never stopped: a late signal must not cut the shutdown short
	go func() {
		for wait.Receive(ctx, hangups) {
			if attached && !hasTerminal() {
				p.cancel(nil)
				return
			}
			loaded := p.repositories.Reload()
			p.log.Info("reloaded the backup repositories; other settings need a restart", "repos", loaded.Repos, "problems", len(loaded.Problems))
		}
	}()
}
