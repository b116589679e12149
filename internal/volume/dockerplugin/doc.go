// Package dockerplugin serves Docker's protocol for volume plugins, on top of package volume.
//
// A volume is mounted once, at FOLDER/NAME/fs, and containers get its subfolder "data". So they see no lost+found, which
// databases object to, and a container cannot start on the bare mount point.
//
// # Requests without a reply
//
// Docker takes any error in a reply to Get for "no such volume", and forgets the volume's labels and containers. Only a
// failed connection tells it that the driver cannot be asked (lookupVolume in moby's volume/service/store.go). So a Get
// waits during an outage, and its connection is closed unless the site has said whether the volume exists.
//
// Docker repeats a request whose connection has failed, but without its body (callWithRetry in pkg/plugins/client.go).
// That names no volume, so it gets no reply either. Errors of the other requests make Docker forget nothing.
//
// A Docker that starts during an outage no longer counts stopped containers as users. The plugin finds them in Docker's
// data folder, and still refuses to remove their volumes.
//
// # When a volume is released
//
// Docker announces each user with Mount and Unmount, but those do not always pair up: `docker cp` repeats a container's
// id, and a crash of Docker or a restart of the plugin loses calls. So the plugin stores no counts. It releases a volume
// when no process has a bind mount of it, and no user that was announced within the last minute may still be starting.
// It checks that at each Unmount, soon after its start and every few seconds. A mistake is harmless, because the kernel keeps a
// device that is in use.
//
// The folder FOLDER/NAME exists from before a volume is attached until after it is detached. It tells the plugin's
// devices from those that an operator has mapped.
package dockerplugin
