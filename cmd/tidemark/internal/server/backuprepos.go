package server

import (
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/spf13/pflag"

	"tidemark/cmd/tidemark/internal/config"
	"tidemark/internal/base/configfile"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/fileio"
	"tidemark/internal/base/textfile"
	"tidemark/internal/feature/backup"
	"tidemark/internal/feature/backup/repo/bucket"
)

const (
	caBytesMax   = 1 << 20
	repoNameRule = "a name of at most 48 letters, digits and _.-"
	repoKeys     = "url, password, old_password, endpoint, region, access_key, secret_key and ca_file"
)

// backupFlags are the flags of serve that name backup repositories.
type backupFlags struct {
	given []string
	files map[string]*repoFile // by name
}

func (b *backupFlags) register(f *pflag.FlagSet) {
	f.StringArrayVar(&b.given, "backup-repo", nil, "`NAME=FILE`: a backup repository, and the TOML or YAML file with its URL and secrets; may be repeated")
}

// check parses the values of --backup-repo into b.files, and reads each repository's file. It contacts no repository,
// because a site must start while one is unreachable.
func (b *backupFlags) check() error {
	paths, err := parseRepos(b.given)
	b.files = map[string]*repoFile{}
	for _, name := range slices.Sorted(maps.Keys(paths)) {
		b.files[name] = &repoFile{path: paths[name]}
		if _, err := b.files[name].access(); err != nil {
			return fmt.Errorf("--backup-repo %s: %w", name, err)
		}
	}
	return err
}

// isRepoName is strict, because a repository's name is part of the names of snapshots.
func isRepoName(name string) bool {
	return regexp.MustCompile(`^[\pL\pN][\pL\pN_.-]{0,47}$`).MatchString(name)
}

// parseRepos returns the file of each name in the values of --backup-repo.
func parseRepos(values []string) (map[string]string, error) {
	paths := map[string]string{}
	for _, given := range values {
		name, path, _ := strings.Cut(given, "=")
		name = strings.TrimSpace(name)
		path = strings.TrimSpace(path)
		switch {
		case !isRepoName(name) || path == "":
			return nil, fault.New(fault.Usage, "--backup-repo: write NAME=FILE, with %s", repoNameRule)
		case strings.Contains(path, "://"):
			// A URL may contain a secret, so the error does not repeat it.
			return nil, fault.New(fault.Usage, "--backup-repo %s: give a file, not a URL: that goes into the file, as url", name)
		case paths[name] != "":
			return nil, fault.New(fault.Usage, "--backup-repo: %s is given twice", name)
		}
		paths[name] = path
	}
	return paths, nil
}

// repoFile is the file of a repository.
type repoFile struct {
	mu       sync.Mutex
	path     string
	settings repoSettings // of current
	current  *backup.Access
}

type repoSettings struct {
	bucket.Config
	password, oldPassword string
}

func (f *repoFile) moveTo(path string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.path = path
}

// access returns the storage and the passwords of the backup repository that the file describes. It is a
// [backup.ReadAccess]. It reads the file at each call, and opens the storage again only if the settings have changed.
func (f *repoFile) access() (*backup.Access, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	settings, err := readRepoFile(f.path)
	if err != nil {
		return nil, fault.New(fault.Usage, "%w", err)
	}
	if f.current == nil || settings != f.settings {
		storage, err := bucket.Open(settings.Config)
		if err != nil {
			return nil, fault.New(fault.Usage, "%s: %w", f.path, err)
		}
		f.settings = settings
		f.current = &backup.Access{Storage: storage, Password: settings.password, OldPassword: settings.oldPassword}
	}
	return f.current, nil
}

// readRepoFile returns the settings in the file that describes a backup repository. A relative path in ca_file is
// resolved against the folder of that file.
func readRepoFile(path string) (s repoSettings, err error) {
	text, err := fileio.ReadSecret(path)
	if err != nil {
		return s, fmt.Errorf("%s: %w", path, err)
	}

	// The keys are declared as flags, so that config.Apply can check and assign them.
	var caFile string
	keys := pflag.NewFlagSet("", pflag.ContinueOnError)
	for key, value := range map[string]*string{
		"url": &s.URL, "password": &s.password, "old-password": &s.oldPassword, "endpoint": &s.Endpoint, "region": &s.Region,
		"access-key": &s.AccessKey, "secret-key": &s.SecretKey, "ca-file": &caFile,
	} {
		keys.StringVar(value, key, "", "")
	}
	file, err := configfile.ParseSecrets(path, text)
	if err != nil {
		return s, err
	}
	_, err = config.Apply(keys, nil, file)
	if unknown, ok := errors.AsType[config.UnknownKeyError](err); ok {
		return s, fmt.Errorf("%w: the keys are %s", unknown, repoKeys)
	} else if err != nil {
		return s, err
	}

	if s.password == "" {
		return s, errors.New(path + ": password is missing")
	}
	if caFile != "" {
		if !filepath.IsAbs(caFile) {
			caFile = filepath.Join(filepath.Dir(path), caFile)
		}
		s.CA, err = textfile.File(caFile, caBytesMax)
	}
	return s, err
}
