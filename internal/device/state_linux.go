package device

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/fnv"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
)

// pollInterval is how often a lock, a helper or a device is checked while something waits for it.
const pollInterval = 5 * time.Millisecond

// poll reports whether done has become true before ctx ended or the timeout passed. Zero is no timeout.
func poll(ctx context.Context, timeout time.Duration, done func() bool) bool {
	began := time.Now()
	for !done() {
		expired := timeout > 0 && time.Since(began) > timeout
		if expired || !wait.Sleep(ctx, pollInterval) {
			return false
		}
	}
	return true
}

// lock waits until it has an exclusive lock on name, which is usually an image's name, among all processes that use the
// state folder. The lock lasts until the returned file is closed, also in each child process that has inherited the
// file.
func lock(ctx context.Context, folder, name string) (*os.File, error) {
	if err := os.MkdirAll(folder, 0o700); err != nil {
		return nil, explain(err)
	}
	file, err := os.OpenFile(filepath.Join(folder, "lock"), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, explain(err)
	}

	// Each name locks one byte of the file, at an offset that is derived from its hash.
	hash := fnv.New64a()
	_, _ = hash.Write([]byte(name)) // it does not fail
	offset := int64(hash.Sum64() >> 2)
	tryLock := func() (decided bool) {
		err = unix.FcntlFlock(file.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_WRLCK, Start: offset, Len: 1})
		return !errors.Is(err, unix.EAGAIN)
	}
	if !poll(ctx, 0, tryLock) {
		err = fmt.Errorf("another command is mapping or unmapping %s: %w", name, ctx.Err())
	}
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return file, nil
}

// explain names the usual cause of a denied permission.
func explain(err error) error {
	if errors.Is(err, fs.ErrPermission) {
		return fault.New(fault.Denied, "block devices need root, and in a container its privileges: %w", err)
	}
	return err
}

// readRecords returns the records of the devices in a state folder. If image is not empty, it returns only the records
// of that image. The record of a device whose helper process has ended is corrected to what the kernel shows now.
func readRecords(folder, image string) (all []*record, _ error) {
	entries, err := os.ReadDir(folder)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for _, e := range entries {
		id, isRecord := strings.CutSuffix(e.Name(), ".json")
		if !isRecord {
			continue
		}
		r := &record{}
		switch text, err := os.ReadFile(filepath.Join(folder, e.Name())); {
		case errors.Is(err, fs.ErrNotExist): // it was just unmapped
		case err != nil:
			return nil, explain(err)
		case json.Unmarshal(text, r) != nil || r.ID != id: // not a record, or one that a power cut has torn
		case image == "" || r.Image == image:
			r.Folder = folder          // another container may see it elsewhere
			r.UUID = r.Identity.UUID() // a record that release 0.3.0 has stored lacks it
			r.observe()
			all = append(all, r)
		}
	}
	return all, explain(err)
}

// observe corrects the record, in memory, if the device's helper process has ended and so no longer updates it. It
// marks the device as dead, and sets Path to the block device that still exists, or to "" if there is none.
func (r *record) observe() {
	if r.hasHelper() {
		return
	}
	r.State = Dead
	r.Reason = "its helper has ended"
	if r.Path == "" { // it may have died right after it made the device
		r.Path, r.Driver = findDevice(r.ID)
	} else if !r.hasDevice() {
		r.formerPath = r.Path
		r.Path = ""
	}
}

// hasHelper reports whether the device's helper process runs. It tests the lock that a helper holds on its log file,
// because a lock, unlike a pid, means the same in every container.
func (r *record) hasHelper() bool {
	log, err := os.Open(r.file(".log"))
	if err != nil {
		return !errors.Is(err, fs.ErrNotExist)
	}
	defer log.Close()
	return unix.Flock(int(log.Fd()), unix.LOCK_SH|unix.LOCK_NB) != nil
}

// remove deletes the record's files, the record itself last.
func (r *record) remove() error {
	return errors.Join(os.RemoveAll(r.file(".log")), os.RemoveAll(r.file(".new")), os.RemoveAll(r.file(".json")))
}

// relink points the symbolic link of the record's image to the device that [best] prefers among the image's devices, or
// removes the link if there is no such device. A device whose helper process has ended never gets the link, because no
// process would remove the link when the kernel gives that device's number to another device.
func (r *record) relink(ctx context.Context) error {
	locked, err := lock(ctx, r.Folder, "the links")
	if err != nil {
		return err
	}
	defer locked.Close()
	all, err := readRecords(r.Folder, r.Image)
	if err != nil {
		return err
	}

	mayHaveLink := func(other *record) bool { return other.Link == r.Link && other.State != Dead && other.hasDevice() }
	target := best(filter(all, mayHaveLink))
	others := filter(all, func(other *record) bool { return other.ID != r.ID })
	for _, other := range append(others, r) {
		hasLink := target != nil && other.ID == target.ID
		err = errors.Join(err, other.tellUdev(hasLink))
	}
	if target == nil {
		return errors.Join(err, removeLink(r.Link, r.Links))
	}

	// A rename replaces the link in one step.
	fresh := filepath.Join(r.Links, "@new") // no pool has this name
	if err := errors.Join(os.MkdirAll(filepath.Dir(r.Link), 0o755), os.RemoveAll(fresh), os.Symlink(target.Path, fresh)); err != nil {
		return errors.Join(err, os.RemoveAll(fresh))
	}
	return errors.Join(err, os.Rename(fresh, r.Link), os.RemoveAll(fresh))
}

// removeLink removes a link, and the folders below top that this leaves empty.
func removeLink(link, top string) error {
	if info, err := os.Lstat(link); err == nil && info.Mode()&fs.ModeSymlink != 0 {
		if err := os.Remove(link); err != nil && !errors.Is(err, fs.ErrNotExist) { // udev removes it too
			return err
		}
	}
	folder := filepath.Dir(link)
	for len(folder) > len(top) && unix.Rmdir(folder) == nil { // Rmdir fails for a folder that is not empty
		folder = filepath.Dir(folder)
	}
	return nil
}

// tellUdev writes or removes the file from which the udev rule learns the device's symbolic link, and has udev process
// the device again. hasLink says whether the image's link points to this device. udev must know the link because
// systemd mounts a path under /dev only after udev has announced that path.
func (r *record) tellUdev(hasLink bool) error {
	path := cmp.Or(r.Path, r.formerPath)
	if path == "" {
		return nil
	}
	file := filepath.Join(r.Folder, "udev", filepath.Base(path))
	text := fmt.Sprintf("TIDEMARK_ID=%s\nTIDEMARK_LINK=%s\n", r.ID, strings.TrimPrefix(r.Link, "/dev/"))
	before, _ := os.ReadFile(file) // it may be missing, or be that of another device with this number
	recorded := string(before) == text
	var err error
	switch {
	case hasLink == recorded:
		return nil
	case hasLink:
		err = errors.Join(os.MkdirAll(filepath.Dir(file), 0o700), os.WriteFile(file, []byte(text), 0o600))
	default:
		err = os.Remove(file)
	}

	_, statErr := os.Stat("/run/udev/control")
	udevRuns := statErr == nil
	if err != nil || !udevRuns || r.Folder != StateDefault { // the udev rule reads only the default state folder
		return err
	}
	if err = os.WriteFile(attributeFile(path, "uevent"), []byte("change"), 0); errors.Is(err, fs.ErrNotExist) {
		return nil // the kernel has deleted the device
	}
	return err
}
