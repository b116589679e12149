package move

import (
	"encoding/xml"
	"fmt"

	"tidemark/events"
	"tidemark/internal/guest"
	"tidemark/internal/guest/hypervisor"
)

const intentNamespace = "urn:tidemark:move:1"

// stage says how far a move may have come.
type stage string

const (
	copying   stage = "copying"   // the guest has never used the copy
	switching stage = "switching" // a pivot may have been requested
)

// intent is the unfinished move of one disk.
type intent struct {
	XMLName xml.Name `xml:"move"`
	Domain  string   `xml:"domain,attr"` // its UUID; virt-clone copies the intent to a domain with another
	Stage   stage    `xml:"stage,attr"`
	Resume  bool     `xml:"resume,attr"`         // the command may have paused the guest
	From    string   `xml:"from,attr"`           // the old disk's location
	Copy    string   `xml:"copy,attr"`           // POOL/DIR/IMAGE, or a file's absolute path
	UUID    string   `xml:"uuid,attr,omitempty"` // the image's, once it is known
	DiskXML string   `xml:",chardata"`           // the <disk> on the copy

	disk disk // DiskXML, parsed
}

func (i *intent) target() string { return i.disk.Target.Dev }

// isCopy reports whether a disk is on the intent's copy.
func (i *intent) isCopy(d disk) bool {
	return guest.DiskLocation(d.Source) == guest.DiskLocation(i.disk.Source)
}

// hasJob reports whether qemu is still copying for the intent.
func (i *intent) hasJob(v view) bool {
	mirror := diskOf(v.live, i.target()).Mirror
	return mirror != nil && i.isCopy(disk{Source: mirror.Source})
}

// intent returns the unfinished move of a disk that is noted in the domain's metadata. found is false if there is none.
func (v view) intent() (_ *intent, found bool, _ error) {
	var d struct {
		Metadata struct {
			Intent intent `xml:"urn:tidemark:move:1 move"`
		} `xml:"metadata"`
	}
	i := &d.Metadata.Intent
	if err := xml.Unmarshal([]byte(v.text), &d); err != nil {
		return nil, false, err
	}
	if i.Domain != v.next.UUID { // it has no intent, or one that was copied from another domain
		return nil, false, nil
	}

	knownStage := i.Stage == copying || i.Stage == switching
	if err := i.disk.Unmarshal(i.DiskXML); err != nil || i.disk.Target == nil || !knownStage {
		return nil, false, fmt.Errorf("cannot read the element %s in the metadata of %s: finish that move with the release that began it",
			intentNamespace, v.next.Name)
	}
	return i, true, nil
}

// outcome is what has become of an intent. The package's comment has the table.
type outcome string

const (
	abandoned outcome = "abandoned"
	doubtful  outcome = "doubtful"
	switched  outcome = "switched"
	unnoticed outcome = "unnoticed"
)

// outcome returns how the move of a disk has ended, once qemu's copy job is gone. The guest has switched to the copy
// (switched), has done so without libvirt's knowledge (unnoticed), may have used the copy (doubtful), or has never used
// it (abandoned). qemuHasLeft is set if qemu no longer uses the source that libvirt names for the disk.
func (i *intent) outcome(v view, qemuHasLeft bool) outcome {
	switch live := diskOf(v.live, i.target()); {
	case i.isCopy(live):
		return switched
	case qemuHasLeft:
		return unnoticed
	case guest.DiskLocation(live.Source) != i.From, i.isCopy(diskOf(v.next, i.target())): // the domain was changed by hand
		return doubtful
	case i.Stage == switching && v.state != hypervisor.Paused: // the guest may have been resumed on the copy by hand
		return doubtful
	}
	return abandoned
}

// image returns the copy, unless that is a file.
func (i *intent) image() (_ events.ImageName, isImage bool) {
	image, err := events.ParseImage(i.Copy) // it refuses an absolute path
	return image, err == nil
}
