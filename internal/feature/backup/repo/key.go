package repo

import (
	"bytes"
	"cmp"
	"context"
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"math/bits"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"time"

	"filippo.io/age"

	"tidemark/internal/base/fault"
)

// The sizes of chunks.
const (
	ChunkBytesDefault = 2 << 20
	ChunkBytesMin     = 4 << 10
	ChunkBytesMax     = 16 << 20
)

const (
	format = 1
	// workFactorDefault makes scrypt take 64 MiB. age's own default, workFactorMax, takes 256 MiB, which is more than a
	// small server may use.
	workFactorDefault = 16
	workFactorMax     = 18
	keyBytesMax       = 4 << 10
	timeLayout        = "20060102T150405Z"
)

// Settings are fixed when a repository is created. Zero values select the defaults.
type Settings struct {
	Format     int `json:"format"`
	ChunkBytes int `json:"chunk_bytes"`
	// WorkFactor is the binary logarithm of the work with which scrypt turns the password into a key.
	WorkFactor int `json:"work_factor"`
}

func (s Settings) check() error {
	switch {
	case s.Format != format:
		return fault.New(fault.VersionMismatch, "it has format %d, and this release reads only format %d", s.Format, format)
	case s.ChunkBytes < ChunkBytesMin || s.ChunkBytes > ChunkBytesMax || bits.OnesCount(uint(s.ChunkBytes)) != 1:
		return fault.New(fault.Usage, "a chunk's size is a power of two from 4KiB to 16MiB, not %d bytes", s.ChunkBytes)
	case s.WorkFactor < 1 || s.WorkFactor > workFactorMax:
		return fault.New(fault.Usage, "the work factor is from 1 to %d, not %d", workFactorMax, s.WorkFactor)
	}
	return nil
}

// key is the secret of a repository. Its public half is stored nowhere, so only the password lets a writer make an
// object that a reader accepts.
type key struct {
	Settings
	identity *age.X25519Identity
	hashing  []byte // the key of the chunks' hashes

	name   string // of its object
	sealed []byte
}

// seal encrypts the repository's key with a password, and returns the bytes to store. The plain text is an identity
// file of the tool age, with the repository's settings in a comment.
func (k key) seal(password string) ([]byte, error) {
	to, err := age.NewScryptRecipient(password)
	if err != nil {
		return nil, fault.New(fault.Usage, "password: %w", err)
	}
	to.SetWorkFactor(k.WorkFactor)
	settings, _ := json.Marshal(k.Settings) // numbers always encode
	scrypting.Lock()
	defer k.releaseScrypt()
	return encrypt(fmt.Appendf(nil, "# %s\n%s\n", settings, k.identity), to)
}

// scrypting is held from before scrypt runs until its memory is returned. No request is sent meanwhile, so storage that
// hangs delays no other repository.
var scrypting sync.Mutex //nolint:gochecknoglobals // it bounds the memory of the process, whatever its repositories

// releaseScrypt unlocks scrypting after a run of scrypt. If that run may have used much memory, it first forces a
// garbage collection. Otherwise the collector would size the heap for that memory.
func (k *key) releaseScrypt() {
	defer scrypting.Unlock()
	if k.WorkFactor == 0 || k.WorkFactor >= workFactorDefault { // 0 is unknown, as after a wrong password
		debug.FreeOSMemory()
	}
}

var errPassword = errors.New("the password is wrong, or the repository's key is damaged")

// readKey reads the repository's key from the named object, and decrypts it with the password. It returns errPassword
// if the password does not fit, or if the object is gone.
func readKey(ctx context.Context, s Storage, name, password string) (k key, err error) {
	with, err := age.NewScryptIdentity(password)
	if err != nil {
		return k, fault.New(fault.Usage, "password: %w", err)
	}
	with.SetMaxWorkFactor(workFactorMax)
	k.name = name
	k.sealed, err = s.Get(ctx, name, keyBytesMax)
	if errors.Is(err, fs.ErrNotExist) {
		// The object was listed a moment ago, so a change of the password has just deleted it.
		return k, errPassword
	} else if err != nil {
		return k, err
	}

	scrypting.Lock()
	defer k.releaseScrypt()
	text, err := decrypt(k.sealed, with, nil)
	if err != nil {
		return k, errPassword
	}

	settings, secret, _ := strings.Cut(strings.TrimPrefix(string(text), "# "), "\n")
	if err := json.Unmarshal([]byte(settings), &k.Settings); err != nil {
		return k, damaged(name, "it has no settings")
	}
	if err := k.check(); err != nil {
		return k, err
	}
	if k.identity, err = age.ParseX25519Identity(strings.TrimSpace(secret)); err != nil {
		return k, damaged(name, "it has no key")
	}
	k.hashing, err = hkdf.Key(sha256.New, []byte(k.identity.String()), nil, "tidemark chunk names", sha256.Size)
	return k, err
}

// store stores a key under a password, and returns the name of its object. Older keys sort first.
func (k key) store(ctx context.Context, s Storage, password string) (string, error) {
	sealed, err := k.seal(password)
	if err != nil {
		return "", err
	}
	name := keysFolder + time.Now().UTC().Format(timeLayout) + "-" + randomHex(4)
	name += k.signature(name)
	return name, s.Put(ctx, name, sealed)
}

const signatureDigits = 8

// signature returns the end of the name of a key's object, given the rest. A process that has the key thereby recognises
// it under a password that the process does not know.
func (k key) signature(stem string) string {
	mac := hmac.New(sha256.New, []byte(k.identity.String()))
	mac.Write([]byte(stem))
	return hex.EncodeToString(mac.Sum(nil))[:signatureDigits]
}

// keyNames lists the objects that hold the repository's encrypted key. Their names have the form of a backup's ID, a
// time and a random part. Other objects in the keys' folder are left out.
func keyNames(ctx context.Context, s Storage) (found []string, err error) {
	all, err := names(ctx, s, keysFolder)
	for _, name := range all {
		if IsID(strings.TrimPrefix(name, keysFolder)) {
			found = append(found, name)
		}
	}
	return found, err
}

// Init creates a repository, and its folder or bucket if that is missing. It returns the settings with the defaults
// filled in. It fails with [fault.Exists] if the storage has a repository already.
func Init(ctx context.Context, s Storage, password string, settings Settings) (Settings, error) {
	k := key{Settings: Settings{
		Format:     format,
		ChunkBytes: cmp.Or(settings.ChunkBytes, ChunkBytesDefault),
		WorkFactor: cmp.Or(settings.WorkFactor, workFactorDefault),
	}}
	if err := k.check(); err != nil {
		return k.Settings, err
	}
	if err := checkUnused(ctx, s); err != nil { // first, so that a refusal changes nothing
		return k.Settings, err
	}
	if err := s.Prepare(ctx); err != nil {
		return k.Settings, err
	}

	var err error
	//nolint:staticcheck // Debian's age reads no other kind. A quantum computer would need the public key, which is secret here.
	if k.identity, err = age.GenerateX25519Identity(); err != nil {
		return k.Settings, err
	}
	name, err := k.store(ctx, s, password)
	if err != nil {
		return k.Settings, err
	}
	found, err := keyNames(ctx, s)
	// A concurrent Init has stored a key too. A repository must have only one, so withdraw this one.
	if err == nil && len(found) > 1 {
		err = cmp.Or(s.Delete(ctx, name), errExists())
	}
	return k.Settings, err
}

func errExists() error { return fault.New(fault.Exists, "it exists already") }

// checkUnused fails if the storage has a repository's key, or backups whose key is lost. A folder or bucket that does
// not exist counts as unused.
func checkUnused(ctx context.Context, s Storage) error {
	for _, folder := range []string{keysFolder, backupsFolder} {
		switch found, err := names(ctx, s, folder); {
		case err != nil && fault.CodeOf(err) != fault.NotFound:
			return err
		case len(found) > 0:
			return cmp.Or(checkKeyLost(ctx, s, fault.Exists), errExists())
		}
	}
	return nil
}

// ErrNoRepository is matched by the error for storage in which [Init] has not created a repository.
var ErrNoRepository = errors.New("there is no repository")

// savedKeyName is a valid name for a key that is put back by hand.
const savedKeyName = keysFolder + "20000101T000000Z-0000000000000000"

// keyRemedy says how to replace a key that is lost or damaged.
const keyRemedy = "put a copy of keys/ back, or encrypt the saved key with the repository's password " +
	"(`age -p -o key.age key.txt`), and store the result there as " + savedKeyName

// checkKeyLost returns an error with the given code if the storage has backups, but no key to read them.
func checkKeyLost(ctx context.Context, s Storage, code fault.Code) error {
	if found, err := keyNames(ctx, s); err != nil || len(found) > 0 {
		return err
	}
	heads, err := names(ctx, s, backupsFolder)
	if err != nil && fault.CodeOf(err) != fault.NotFound {
		return err
	}
	if !slices.ContainsFunc(heads, func(name string) bool { return IsID(strings.TrimPrefix(name, backupsFolder)) }) {
		return nil
	}
	return fault.New(code, "it has backups, but its key is missing, and a new one would not read them: %s", keyRemedy)
}

// Open opens a repository. Decrypting its key with the password takes a good part of a second. So keep the result, and
// call [Repository.Current] before each use. The result is bound to the present [Place] of the storage.
func Open(ctx context.Context, s Storage, password string) (*Repository, error) {
	s, place, err := Pin(ctx, s)
	if err != nil {
		return nil, err
	}
	r, err := open(ctx, s, password)
	if err != nil {
		return nil, err
	}
	r.place = place
	return r, nil
}

func open(ctx context.Context, s Storage, password string) (*Repository, error) {
	found, err := keyNames(ctx, s)
	if err != nil {
		return nil, err
	}
	if len(found) == 0 {
		if err := checkKeyLost(ctx, s, fault.NotFound); err != nil {
			return nil, err
		}
		return nil, fault.New(fault.NotFound, "%w", ErrNoRepository)
	}
	for _, name := range found {
		k, err := readKey(ctx, s, name, password)
		if err == nil {
			return newRepository(s, k)
		}
		if !errors.Is(err, errPassword) {
			return nil, err
		}
	}
	return nil, fault.New(fault.Denied, "%w; if the password is right, %s", errPassword, keyRemedy)
}

// Current reports whether the storage still has the key with which the repository was opened. If not, the password was
// changed, the key is damaged, or the repository was deleted or replaced.
func (r *Repository) Current(ctx context.Context) (bool, error) {
	sealed, err := r.storage.Get(ctx, r.key.name, keyBytesMax)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, ErrReplaced) || errors.Is(err, ErrGone) {
		return false, nil
	}
	return err == nil && bytes.Equal(sealed, r.key.sealed), err
}

// unlessReplaced returns err, the error of reading an object. But if the key does not fit because the repository was
// replaced, the object is not damaged, and the result says so.
func (r *Repository) unlessReplaced(ctx context.Context, err error) error {
	if !errors.Is(err, errOtherKey) {
		return err
	}
	return cmp.Or(r.checkSameKey(ctx), err)
}

// checkSameKey fails with [ErrReplaced] unless the storage still has the repository's key, under any password.
func (r *Repository) checkSameKey(ctx context.Context) error {
	if current, err := r.Current(ctx); current || err != nil {
		return err
	}
	found, err := keyNames(ctx, r.storage)
	signed := func(name string) bool {
		stem := name[:len(name)-signatureDigits]
		return name != r.key.name && name == stem+r.key.signature(stem)
	}
	if err != nil || slices.ContainsFunc(found, signed) {
		return err
	}
	return fault.New(fault.Busy, "its password has just changed, or %w", ErrReplaced) // release 0.6.0 signs no name
}

// ChangePassword stores the repository's key under a new password, and then deletes the key's earlier copies. A
// repeated call completes an interrupted change, and does nothing after a completed change.
//
// It deletes only the copies that existed before it stored the new copy. So the newest copy survives even if several
// changes run at once.
func ChangePassword(ctx context.Context, s Storage, old, password string) error {
	if old == password {
		return fault.New(fault.Usage, "the new password is the old one")
	}
	s, _, err := Pin(ctx, s)
	if err != nil {
		return err
	}
	earlier, err := keyNames(ctx, s)
	if err != nil {
		return err
	}
	r, err := open(ctx, s, old)
	if errors.Is(err, errPassword) { // the change may be complete already
		_, err = open(ctx, s, password)
		return err
	} else if err != nil {
		return err
	}

	stored, err := r.key.store(ctx, s, password)
	if err != nil {
		return err
	}
	if _, err := readKey(ctx, s, stored, password); err != nil { // all other copies are about to go
		return fmt.Errorf("read %s back: %w", stored, err)
	}

	// Delete the earlier copies of the same key, under either password.
	for _, name := range earlier {
		k, err := readKey(ctx, s, name, old)
		if errors.Is(err, errPassword) {
			k, err = readKey(ctx, s, name, password)
		}
		if err == nil && bytes.Equal(k.hashing, r.key.hashing) {
			err = s.Delete(ctx, name)
		}
		if err != nil && !errors.Is(err, errPassword) {
			return err
		}
	}
	return nil
}
