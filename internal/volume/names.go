package volume

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/proto/volumeimage"
)

// ID is the name of a volume's image: POOL/volumes/NAME/disk, or POOL/groups/GROUP/NAME. It is valid at a replica too.
type ID string

// SnapshotID is the name of a volume's snapshot: ID@NAME. It stays valid when the volume is deleted, until a new
// volume of that name has a snapshot of that name.
type SnapshotID string

const (
	// NameBytesMax bounds the name that a caller gives to a volume or a snapshot.
	NameBytesMax = 255
	// idBytesMax is CSI's limit on ids. snapshotBytesMax is the part of it that a volume leaves to its snapshots, and fits
	// the names that Kubernetes gives them.
	idBytesMax       = 128
	snapshotBytesMax = len("snapshot-") + 36
	digestDigits     = 20

	ownFolder   = "volumes"
	groupFolder = "groups"
	ownImage    = "disk"

	newInfix     = volumeimage.DraftInfix
	deletedInfix = volumeimage.DeletedInfix
	copyInfix    = ".cloning-" // the site appends it to a new image's name while it copies the source
)

const plainPattern = `[A-Za-z0-9][A-Za-z0-9._-]*`

var (
	plainName = regexp.MustCompile(`^` + plainPattern + `$`)
	// shortName matches the results of [shorten].
	shortName = regexp.MustCompile(fmt.Sprintf(`^%s(~[0-9a-f]{%d})?$`, plainPattern, digestDigits))
	plainRun  = regexp.MustCompile(plainPattern)
)

// NewID returns the id for a volume with the given name. group is empty for a volume with a directory of its own.
func NewID(pool, group, name string) (ID, error) {
	if err := events.CheckName(pool); err != nil {
		return "", fault.New(fault.Usage, "pool: %w", err)
	}
	if group != "" && !plainName.MatchString(group) {
		return "", fault.New(fault.Usage, "group %.100q: use letters, digits and . - _, and begin with a letter or digit", group)
	}
	if err := checkName("volume", name); err != nil {
		return "", err
	}

	before := pool + "/" + ownFolder + "/"
	after := "/" + ownImage
	if group != "" {
		before = pool + "/" + groupFolder + "/" + group + "/"
		after = ""
	}

	// The id must leave room for a snapshot's name, and for the shortest result of shorten.
	space := idBytesMax - len("@") - snapshotBytesMax - len(before+after)
	shortest := len("x~") + digestDigits
	if excess := shortest - space; excess > 0 {
		return "", fault.New(fault.Usage, "%.100q is %d bytes too long for the id of a volume: choose a shorter pool or group", before, excess)
	}
	return ID(before + shorten(name, space) + after), nil
}

// SnapshotName returns what the site calls the snapshot to which a caller has given a name.
func SnapshotName(name string) string { return shorten(name, snapshotBytesMax) }

func checkName(of, name string) error {
	if name == "" || len(name) > NameBytesMax {
		return fault.New(fault.Usage, "the name of a %s has 1 to %d bytes, not %d", of, NameBytesMax, len(name))
	}
	return nil
}

// shorten turns any name into one that the site accepts, of at most the given number of bytes. A name that fits and has
// only plain characters stays as it is. Any other name becomes a readable part of the name, "~", and a digest of the
// whole name.
func shorten(name string, bytes int) string {
	if len(name) <= bytes && plainName.MatchString(name) {
		return name
	}
	part := cmp.Or(plainRun.FindString(name), "x")
	partBytesMax := bytes - len("~") - digestDigits
	return part[:min(len(part), partBytesMax)] + "~" + digest(name)
}

func digest(text string) string {
	sum := sha256.Sum256([]byte(text))
	return hex.EncodeToString(sum[:])[:digestDigits]
}

// parse returns the name of the volume's image. A malformed id cannot name any volume, so the error for it is
// not_found.
func (id ID) parse() (events.ImageName, error) {
	name, err := events.ParseImage(string(id))
	if err != nil {
		return name, errNoVolume(id)
	}
	exact := name.Snapshot == "" && name.String() == string(id)
	if !exact || nameIn(name.DirectoryName, name.Image) == "" {
		return name, errNoVolume(id)
	}
	return name, nil
}

// Name returns the volume's name as it appears in the id, or "" if the id is malformed. If the volume was created with
// a long or unusual name, the result is the shortened form of that name.
func (id ID) Name() string {
	name, err := id.parse()
	if err != nil {
		return ""
	}
	return nameIn(name.DirectoryName, name.Image)
}

// OwnID reverses [ID.Name] for a volume with a directory of its own. It reports whether the result is an id.
func OwnID(pool, name string) (ID, bool) {
	id := ID(pool + "/" + ownFolder + "/" + name + "/" + ownImage)
	return id, id.Name() != ""
}

// splitPath splits the path of a directory for volumes, volumes/NAME or groups/NAME, into its two parts. It returns
// empty strings for any other path.
func splitPath(path string) (folder, name string) {
	folder, name, _ = strings.Cut(strings.TrimPrefix(path, "/"), "/")
	if (folder != ownFolder && folder != groupFolder) || !shortName.MatchString(name) {
		return "", ""
	}
	return folder, name
}

// nameIn returns the name of the volume whose image would be called image in the directory d. It returns "" if no
// volume can have an image of that name there.
func nameIn(d events.DirectoryName, image string) string {
	switch folder, name := splitPath(d.Path); {
	case folder == ownFolder && image == ownImage:
		return name
	case folder == groupFolder && shortName.MatchString(image):
		return image
	}
	return ""
}

func (id SnapshotID) split() (_ ID, name string) {
	volume, name, _ := strings.Cut(string(id), "@")
	return ID(volume), name
}

// state is where a volume is between its creation and its removal.
type state int

const (
	present state = iota
	creating
	deleted
)

var stateSuffix = regexp.MustCompile(`(` + newInfix + `[0-9a-f]+(` + regexp.QuoteMeta(copyInfix) + `\w+)?|` + deletedInfix + `[0-9]+)$`)

// stateOf parses the name of an image, whose suffix shows whether its volume is being created or was deleted. It
// returns the name without that suffix, and the volume's state. A name without such a suffix has the state present.
func stateOf(image string) (string, state) {
	suffix := stateSuffix.FindString(image)
	switch base := strings.TrimSuffix(image, suffix); {
	case suffix == "":
		return base, present
	case strings.HasPrefix(suffix, newInfix):
		return base, creating
	default:
		return base, deleted
	}
}

// inState returns a predicate on the names of images. It selects the images of one volume that are in one of the states.
// image is the name that the volume's image has while it is present.
func inState(image string, states ...state) func(string) bool {
	return func(name string) bool {
		base, state := stateOf(name)
		return base == image && slices.Contains(states, state)
	}
}

func isDraftName(image string) bool {
	_, state := stateOf(image)
	return state == creating
}

func errNoVolume(id ID) error { return fault.New(fault.NotFound, "there is no volume %.200q", id) }

func errNoSnapshot(id SnapshotID) error {
	return fault.New(fault.NotFound, "there is no snapshot %.400q", id)
}
