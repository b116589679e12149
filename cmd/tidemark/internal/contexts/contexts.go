// Package contexts stores how to reach a site under a name, so that commands need no flags for it.
//
// The files are in the user's configuration folder, and only that user can read them:
//
//	tidemark/context.txt                the name of the selected context, if there is one
//	tidemark/context/NAME/context.json  a [Context]
//	tidemark/context/NAME/key.nk        the key that came with a token
//	tidemark/context/NAME/ca.pem        the authority that came with a token
//
// A context's folder appears and disappears by a rename, so no reader finds one site's address with another's key.
package contexts

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/privatefile"
	"tidemark/internal/base/textfile"
)

const (
	// Variable names a context in the environment.
	Variable = "TIDEMARK_CONTEXT"

	settingsFile = "context.json"
	keyFile      = "key.nk"
	caFile       = "ca.pem"
	fileBytesMax = 64 << 10
)

// Context says how to reach one site.
type Context struct {
	Name string `json:"-"`
	// URLs are the site's NATS servers. They may contain passwords.
	URLs []string `json:"urls"`
	// Creds is the file with the key, and CA that with the authority. Either may be empty. [Store.Load] returns absolute
	// paths.
	Creds string `json:"creds,omitempty"`
	CA    string `json:"ca,omitempty"`
	// SSH, if set, replaces Creds. It is a login at the site's host, where the operator's key stays.
	SSH string `json:"ssh,omitempty"`
	// Site and SiteUUID identify the site, and Role is what the key may do there. They are empty if not known.
	Site     string `json:"site,omitempty"`
	SiteUUID string `json:"site_uuid,omitempty"`
	Role     string `json:"role,omitempty"`
}

// URL returns the servers as one list with commas, as --nats-url takes it.
func (c Context) URL() string { return strings.Join(c.URLs, ",") }

// Store is the contexts of one user.
type Store struct {
	// Home is the user's configuration folder. If it is empty, the store has no contexts and accepts none.
	Home string
}

// UserStore returns the store in $XDG_CONFIG_HOME, or else in $HOME/.config, on every system. It reads no file.
func UserStore() Store {
	if home := os.Getenv("XDG_CONFIG_HOME"); filepath.IsAbs(home) { // the specification ignores a relative path
		return Store{home}
	}
	if home := os.Getenv("HOME"); filepath.IsAbs(home) {
		return Store{filepath.Join(home, ".config")}
	}
	return Store{}
}

// Load returns a context of [UserStore].
func Load(name string) (Context, error) { return UserStore().Load(name) }

var validName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_.@-]{0,63}$`)

// CheckName rejects a name that is not safe as a file's name and as a word of a shell.
func CheckName(name string) error {
	if !validName.MatchString(name) || strings.Contains(name, "..") {
		// So long a name may be a secret token that was given by mistake, so the error shows only its start.
		if len(name) > 64 {
			name = name[:8] + "…"
		}
		return fault.New(fault.Usage, "context name %q: use at most 64 letters, digits and single . - _ @, and begin with a letter or digit", name)
	}
	return nil
}

func (s Store) folder() string        { return filepath.Join(s.Home, "tidemark", "context") }
func (s Store) selectionFile() string { return s.folder() + ".txt" }

// folderOf returns the folder of a context, which need not exist.
func (s Store) folderOf(name string) (string, error) {
	if err := CheckName(name); err != nil {
		return "", err
	}
	if s.Home == "" {
		return "", fault.New(fault.Usage, "context %s: there is no folder for contexts: set HOME or XDG_CONFIG_HOME to an absolute path", name)
	}
	return filepath.Join(s.folder(), name), nil
}

func (s Store) notFound(name string) error {
	return fault.New(fault.NotFound, "there is no context %s in %s: `tidemark context list` shows the stored ones", name, s.folder())
}

// Load returns a context. The error's code is [fault.NotFound] if there is none of that name.
func (s Store) Load(name string) (Context, error) {
	folder, err := s.folderOf(name)
	if err != nil {
		return Context{}, err
	}
	if _, err := os.Stat(folder); errors.Is(err, fs.ErrNotExist) {
		return Context{}, s.notFound(name)
	}
	file := filepath.Join(folder, settingsFile)
	text, err := textfile.File(file, fileBytesMax)
	if err != nil {
		return Context{}, fault.New(fault.Usage, "context %s cannot be read: %w", name, err)
	}
	c := Context{Name: name}
	// The message leaves out the decoder's error, which could quote a password from the file.
	if json.Unmarshal([]byte(text), &c) != nil || len(c.URLs) == 0 {
		return Context{}, fault.New(fault.Usage, "context %s is damaged: %s is not JSON with a list of urls; `tidemark context remove %s` removes it", name, file, name)
	}
	for _, path := range []*string{&c.Creds, &c.CA} {
		if *path != "" && !filepath.IsAbs(*path) {
			*path = filepath.Join(folder, *path)
		}
	}
	return c, nil
}

// Names returns the names of all contexts in order, damaged ones included.
func (s Store) Names() ([]string, error) {
	if s.Home == "" {
		return nil, nil
	}
	entries, err := os.ReadDir(s.folder())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("list the contexts: %w", err)
	}
	var names []string
	for _, e := range entries {
		if !e.Type().IsRegular() && CheckName(e.Name()) == nil {
			names = append(names, e.Name())
		}
	}
	return names, nil
}

// Readable returns the contexts that can be read, in order.
func (s Store) Readable() (all []Context) {
	names, _ := s.Names() // `context list` reports the errors
	for _, name := range names {
		if c, err := s.Load(name); err == nil {
			all = append(all, c)
		}
	}
	return all
}

// Draft is a context that is to be stored.
type Draft struct {
	Context
	// Seed and Authority, if set, are stored in files of the context, which replace Creds and CA.
	Seed, Authority string
}

// Add stores a context, which is a site's addresses and key under a name. It does not make the context the default.
// Unless replace is set, it fails with [fault.Exists] if the name is taken.
func (s Store) Add(d Draft, replace bool) error {
	folder, err := s.folderOf(d.Name)
	if err != nil {
		return err
	}
	work, err := s.workFolder()
	if err != nil {
		return fmt.Errorf("store context %s: %w", d.Name, err)
	}
	// If the removal fails, the leftover folder is harmless, because nothing reads it.
	defer func() { _ = os.RemoveAll(work) }()

	next := filepath.Join(work, "next")
	previous := filepath.Join(work, "previous")
	if err := d.write(next); err != nil {
		return fmt.Errorf("store context %s: %w", d.Name, err)
	}
	err = os.Rename(next, folder) // the commit point
	if errors.Is(err, fs.ErrExist) {
		if !replace {
			return fault.New(fault.Exists, "context %s exists: choose another name, or replace it with --force", d.Name)
		}
		err = replaceFolder(folder, next, previous)
	}
	if err == nil {
		err = privatefile.SyncName(folder)
	}
	if err != nil {
		return fmt.Errorf("store context %s: %w", d.Name, err)
	}
	return nil
}

// replaceFolder moves folder to previous, and next into its place. If the second step fails, it moves the old folder back.
func replaceFolder(folder, next, previous string) error {
	if err := os.Rename(folder, previous); err != nil {
		return err
	}
	if err := os.Rename(next, folder); err != nil {
		return errors.Join(err, os.Rename(previous, folder))
	}
	return nil
}

// workFolder creates a folder next to the contexts, with a name that no context can have.
func (s Store) workFolder() (string, error) {
	if err := os.MkdirAll(s.folder(), 0o700); err != nil {
		return "", err
	}
	return os.MkdirTemp(s.folder(), ".work-")
}

// write creates the context's files in a new folder.
func (d Draft) write(folder string) error {
	files := map[string]string{}
	if d.Seed != "" {
		d.Creds = keyFile
		files[keyFile] = d.Seed
	}
	if d.Authority != "" {
		d.CA = caFile
		files[caFile] = d.Authority
	}
	settings, _ := json.MarshalIndent(d.Context, "", "  ") // strings always encode
	files[settingsFile] = string(settings)
	if err := os.Mkdir(folder, 0o700); err != nil {
		return err
	}
	for name, text := range files {
		if err := privatefile.Replace(filepath.Join(folder, name), strings.TrimSpace(text)+"\n"); err != nil {
			return err
		}
	}
	return nil
}

// Remove deletes a stored context, even a damaged one, together with the key in its folder. It does not change which
// context is selected as the default.
func (s Store) Remove(name string) error {
	folder, err := s.folderOf(name)
	if err != nil {
		return err
	}
	if _, err := os.Lstat(folder); errors.Is(err, fs.ErrNotExist) {
		return s.notFound(name)
	}
	work, err := s.workFolder()
	if err == nil {
		err = errors.Join(os.Rename(folder, filepath.Join(work, name)), os.RemoveAll(work))
	}
	if err != nil {
		return fmt.Errorf("remove context %s: %w", name, err)
	}
	return nil
}

// Selected returns the name of the selected context, or "" if none is selected. That context may be missing.
func (s Store) Selected() (string, error) {
	if s.Home == "" {
		return "", nil
	}
	// A service often runs with a HOME that it may not enter. It has selected nothing there.
	if _, err := os.Lstat(s.selectionFile()); err != nil {
		return "", nil //nolint:nilerr // see above
	}
	text, err := textfile.File(s.selectionFile(), fileBytesMax)
	if err == nil {
		text = strings.TrimSpace(text)
		err = CheckName(text)
	}
	if err != nil {
		return "", fault.New(fault.Usage, "%s does not name a context (%w): %s", s.selectionFile(), err, selectAdvice)
	}
	return text, nil
}

const selectAdvice = "select one with `tidemark context use NAME`, or none with `tidemark context use --none`"

// LoadSelected returns the selected context. Its Name is empty if none is selected.
func (s Store) LoadSelected() (Context, error) {
	name, err := s.Selected()
	if name == "" {
		return Context{}, err
	}
	c, err := s.Load(name)
	if fault.CodeOf(err) == fault.NotFound {
		err = fault.New(fault.NotFound, "the selected context %s is missing from %s: %s", name, s.folder(), selectAdvice)
	}
	return c, err
}

// Select makes commands use a context by default.
func (s Store) Select(name string) error {
	if _, err := s.Load(name); err != nil {
		return err
	}
	if err := privatefile.Replace(s.selectionFile(), name+"\n"); err != nil {
		return fmt.Errorf("select context %s: %w", name, err)
	}
	return nil
}

// SelectNone ends the selection, if there is one.
func (s Store) SelectNone() error {
	if s.Home == "" {
		return nil
	}
	if err := os.Remove(s.selectionFile()); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("select no context: %w", err)
	}
	return nil
}
