package confine

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/vfs"
)

const (
	// Folder has the note and the grants. A reboot empties it.
	Folder       = "/run/libvirt/tidemark"
	noteFile     = Folder + "/domains"
	statusFolder = "/run/libvirt/qemu"
)

// note describes the domains of a host that run or are starting.
type note struct {
	Domains map[string]domain `json:"domains"` // by name
	// Users have run a domain without a control group since the boot. Its orphans cannot be told from their other processes.
	Users []uint32 `json:"users,omitempty"`
}

// Host is this machine as a hypervisor. The zero value is ready for use.
type Host struct {
	// Root is the folder below which the host's files are. Only tests set it.
	Root string

	mu     sync.Mutex
	parsed map[string]domain // the status files that were last read, by name
}

func (h *Host) path(elements ...string) string {
	return filepath.Join(append([]string{h.Root}, elements...)...)
}

// ignoreAbsence drops the errors that say that this process has no such file. Any other, such as a lack of descriptors,
// must not pass for a host without domains.
func ignoreAbsence(err error) error {
	if errors.Is(err, fs.ErrPermission) {
		return nil
	}
	return vfs.IgnoreMissing(err)
}

// stored returns the note in the file, and its text.
func (h *Host) stored() (note, []byte, error) {
	n := note{Domains: map[string]domain{}}
	text, err := os.ReadFile(h.path(noteFile))
	_ = json.Unmarshal(text, &n) // there is no text while no domain runs
	return n, text, ignoreAbsence(err)
}

// current returns what this process can learn about the host's domains now.
func (h *Host) current() (note, error) {
	n, _, err := h.stored()
	if err = errors.Join(err, h.refresh(&n)); err != nil {
		return n, fault.New(fault.NotReady, "the host's domains are not known: %w", err)
	}
	return n, nil
}

// refresh drops the domains whose qemu has ended, and adds what libvirt's files show to this process.
func (h *Host) refresh(n *note) error {
	maps.DeleteFunc(n.Domains, func(_ string, d domain) bool {
		if d.Process.ID == 0 {
			return false
		}
		now, runs := inspect(d.Process.ID)
		return !runs || !now.is(d.Process)
	})

	h.mu.Lock()
	defer h.mu.Unlock()
	parsed := map[string]domain{}
	entries, listErr := os.ReadDir(h.path(statusFolder))
	for _, entry := range entries {
		name, isStatus := strings.CutSuffix(entry.Name(), ".xml")
		if !isStatus {
			continue
		}
		d := n.Domains[name]
		status, err := h.readStatus(name, d)
		switch {
		case err == nil:
			parsed[name] = status
			d = status.after(d)
		case !errors.Is(err, fs.ErrNotExist) && d.Process.ID == 0:
			d.Name = name
			d.Process.ID = h.readPidFile(name)
			d.fromPidFile = true
		default:
			continue
		}
		if d.Process.ID == 0 {
			continue
		}
		now, runs := inspect(d.Process.ID)
		if reused := d.Process.Start != 0 && !now.is(d.Process); !runs || reused {
			continue
		}
		if !now.hidden || d.Process.Start == 0 {
			d.Process = now
		}
		n.Domains[name] = d
		if lacksCgroup := now.Cgroup == "" && now.User != 0; lacksCgroup && !slices.Contains(n.Users, now.User) {
			n.Users = append(n.Users, now.User)
		}
	}
	h.parsed = parsed
	return ignoreAbsence(listErr)
}

// readStatus returns the domain in a status file. It parses the file only if neither noted nor the last call has its content.
func (h *Host) readStatus(name string, noted domain) (domain, error) {
	file := h.path(statusFolder, name+".xml")
	info, err := os.Stat(file)
	if err != nil {
		return domain{}, err
	}
	modified := info.ModTime().UnixNano()
	for _, known := range []domain{noted, h.parsed[name]} {
		if known.Modified == modified {
			return known, nil
		}
	}
	text, err := os.ReadFile(file)
	if err != nil {
		return domain{}, err
	}
	d, err := parseStatus(text)
	// libvirt can write the file twice within one tick of the file system's clock.
	if time.Since(info.ModTime()).Abs() > time.Second {
		d.Modified = modified
	}
	return d, err
}

// readPidFile returns zero if the file names no process.
func (h *Host) readPidFile(name string) int {
	const bytesMax = 16 // qemu can write to the file
	file, err := os.Open(h.path(statusFolder, name+".pid"))
	if err != nil {
		return 0
	}
	defer file.Close()
	text, _ := io.ReadAll(io.LimitReader(file, bytesMax))
	id, _ := strconv.Atoi(strings.TrimSpace(string(text)))
	return max(id, 0)
}

// Note brings the note up to date. Like the other methods that write it, it needs root.
func (h *Host) Note() error { return h.update(func(note) {}) }

// NoteStart notes the domain of a definition, whose qemu libvirt is about to start.
func (h *Host) NoteStart(definition string) error {
	d, err := parseDefinition(definition)
	if err != nil {
		return err
	}
	return h.update(func(n note) { n.Domains[d.Name] = d })
}

// NoteEnd removes a domain that has stopped, or has failed to start.
func (h *Host) NoteEnd(definition string) error {
	d, err := parseDefinition(definition)
	if err != nil {
		return err
	}
	return h.update(func(n note) { delete(n.Domains, d.Name) })
}

// update refreshes the note, changes it, and stores it. The domains that leave it lose their grants.
func (h *Host) update(change func(note)) error {
	if _, err := os.ReadDir(h.path(statusFolder)); err != nil { // libvirt must make its own folders
		return vfs.IgnoreMissing(err)
	}
	// A caller's umask may close the folder to the gateway's user.
	if err := errors.Join(os.MkdirAll(h.path(Folder), 0o711), os.Chmod(h.path(Folder), 0o711)); err != nil {
		return err
	}
	lock, err := os.Open(h.path(Folder)) // no other user may open it, and so hold the lock
	if err != nil {
		return err
	}
	defer lock.Close()
	if err := lockWithin(lock, lockTimeout); err != nil {
		return err
	}

	n, old, err := h.stored()
	before := maps.Clone(n.Domains)
	if err := errors.Join(err, h.refresh(&n)); err != nil {
		return err
	}
	change(n)
	for name, d := range before {
		if n.Domains[name].UUID != d.UUID {
			err = errors.Join(err, h.dropGrants(d.UUID))
		}
	}
	return errors.Join(err, h.store(n, old))
}

// lockTimeout bounds the wait for another writer of the note. libvirt waits for its hook meanwhile.
const lockTimeout = 2 * time.Second

func lockWithin(file *os.File, timeout time.Duration) error {
	for deadline := time.Now().Add(timeout); ; time.Sleep(timeout / 200) {
		err := syscall.Flock(int(file.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
		if err == nil {
			return nil
		}
		if !errors.Is(err, syscall.EWOULDBLOCK) || time.Now().After(deadline) {
			return &fs.PathError{Op: "lock", Path: file.Name(), Err: err}
		}
	}
}

// store writes the note, unless the file has its text already, which is old. An empty note has no file.
func (h *Host) store(n note, old []byte) error {
	if len(n.Domains) == 0 && len(n.Users) == 0 {
		return vfs.IgnoreMissing(os.Remove(h.path(noteFile)))
	}
	text, _ := json.Marshal(n) // plain data always encode
	if bytes.Equal(text, old) {
		return nil
	}
	next := h.path(noteFile + ".next")
	if err := errors.Join(os.WriteFile(next, text, 0o644), os.Chmod(next, 0o644)); err != nil {
		return err
	}
	return os.Rename(next, h.path(noteFile))
}
