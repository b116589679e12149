// Package guest starts and stops protected libvirt domains, keeps their records current, and is libvirt's hook.
//
// # Permits
//
// A guest's record names one permit, and the host with that permit's file may run the guest. Each move makes a new
// permit: first its file, then the record, which commits the move.
//
//	event                          actor                  record                      files
//	protect                        Enter                  first permit                created
//	start at another host          Start                  new permit                  created there
//	planned stop                   Stop                   no permit                   removed
//	a migration begins             hook at destination    incoming permit             created there
//	it succeeds                    hook at source, Sync   incoming becomes permit     removed at the source
//	it fails                       hook at dest., Sync    no incoming permit          removed there
//	a host sees a later permit     hook, Sync             unchanged                   removed
//
// A start at the permitted host leaves the record as it is. Whether a guest runs is not recorded either: the site knows which
// clients have its disks open. Start writes the record and then looks at those clients, while qemu opens its disks and
// then the hook reads the record again. So in a race at least one of them sees the other.
//
// Before Start makes a permit, it fences the disks against the clients of earlier runs. The hook does so too, in case
// a fail-over has lost a later permit; see fence.go.
//
// # Reports
//
// A permit without a labelled domain means that the guest has left protection. [Watch] tells the sites at once, in
// reports that write nothing. [Sync] stores the same in the record's metadata, unless it must defer. A domain that
// keeps its label but has other disks in place of its images has left too (replaced.go): its record keeps the images.
//
// A report also carries notes about the host's other domains, and about disks that are at another site (watchnotes.go).
//
// The hook recognizes a domain that has lost its label by marker files: one for its UUID (marker.go), and one for its
// name together with each old disk (namesake.go). It does not check running guests when libvirt's daemon restarts.
//
// # Starts that wait
//
// libvirt waits for the hook, so the hook soon refuses a start that lacks its gateway, its site, or the answer of other
// sites (hookpeers.go). It remembers that start (remembered.go), and the watcher repeats it (repeat.go).
//
// # Pauses
//
// A disk's error pauses its guest (policy.go). The watcher resumes it (resume.go) only while the gateway has the tethers
// that were made when the guest had its disks (tethers.go). Tidemark's error policy is noted in the domain's
// <metadata>, and is left out of the record. A running guest gets it by a save and a restore (reload.go). After a resume
// or a reload, the guest's agent sets its clock (clock.go).
//
// A guest is exposed while its qemu lacks that policy (exposed.go). Errors that reach a guest are noted and reported
// (ioerrors.go), and a guest that a restart would give errors keeps the gateway out of its site's process (separate.go).
//
// # Jobs
//
// live.go migrates a guest, and arrival.go is the destination's part. disks.go, rollback.go and delete.go have the commands that
// change or remove its disks. Each can be repeated after an interruption.
//
// # Confinement
//
// The hook and the watcher also note the disks of every domain for package confine, and commands add grants (grant.go).
//
// # Definitions
//
// Checks, drills and starts get the definition for a host from next.go. It is the host's own, one that is built from the
// record (build.go), or the operator's (ownxml.go). generation.go decides whether it needs a new generation ID.
// The operator's XML gets the label, the error policies and any missing name or UUID. Permits and the fence apply to it too.
//
// # Firmware
//
// Next to a permit, a host notes the digest of the stored NVRAM and TPM state from which its own files descend: their
// base. While the record has that state, the host's files are the newer ones. Otherwise the hook replaces them before
// the guest starts, and until then they are not stored. No clock takes part.
//
// # What a host stores
//
// These files are in /var/lib/libvirt/tidemark. Those without JSON or text are empty.
//
//	UUID.EPOCH.TOKEN         a permit
//	UUID.EPOCH.TOKEN.DIGEST  the base of the host's firmware files
//	UUID-loss                a loss that `guest start` has yet to report
//	UUID-errors              text: the note of a stopped guest's I/O errors, for its saved memory
//	UUID-isolated            the hook has isolated a drill's copy
//	UUID-reload              a reload that may have saved the guest
//	UUID-restart             a guest that a rollback or a move is to start
//	UUID-before-rollback-T   an unfinished rollback, with the name of the state that it keeps
//	UUID-adding-TARGET       an unfinished `guest disk add`
//	UUID-follow              a live move to this host, whose directory has not followed
//	UUID-[no-]autostart      the autostart of a guest that has migrated here
//	UUID-disks               JSON: the version of each disk when the guest stopped
//	UUID-overlays            JSON: the overlays that the guest has had on each image
//	UUID-home                JSON: the guest's directory and domain
//	protected-UUID           the marker of a protected guest
//	old-UUID-DIGEST@DOMAIN   the marker of an old disk or of a MAC address
//
// A domain's metadata has an element "guest" in the namespace urn:tidemark:guest:1. Its attributes "skipped" and
// "settings" have a word TARGET=TEXT for each disk, escaped as a URL's path. The text is a skipped disk's source, or
// the settings that a disk had before it moved in. The attribute "run" is random (migration.go).
//
// # Limits
//
//   - Two hosts with the same name and the same /etc/machine-id count as one in reports.
//   - A stalled gateway, or the mapping of devices, can delay the hook by 10 s beyond its usual wait.
package guest
