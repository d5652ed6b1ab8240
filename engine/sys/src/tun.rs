//! TUN devices, through which a program sends and receives the IP packets of a link.
//!
//! Each packet has a header of virtio in front. With it, one system call moves up to 64 KiB, and the
//! reader cuts the packet into segments.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;

/// Offloads of TCP inside UDP tunnels, with and without the tunnel's checksum. Since Linux 6.17.
const TUN_F_UDP_TUNNELS: libc::c_uint = 0x080 | 0x100;

/// An attached TUN device. Reading and writing do not wait.
#[derive(Debug)]
pub struct Tun {
    pub descriptor: OwnedFd,
    /// Whether the kernel accepts several UDP datagrams in one packet. Since Linux 6.2.
    pub accepts_batches: bool,
}

impl Tun {
    /// Attaches to the device with this name in the namespace of the calling thread, and creates the
    /// device if it is missing. The device keeps its addresses and routes after the descriptor is closed.
    ///
    /// Fails with `EBUSY` while another descriptor is attached.
    #[expect(unsafe_code, reason = "these requests have no safe wrapper")]
    pub fn attach(name: &str, header_bytes: u8) -> io::Result<OwnedFd> {
        let file = File::options()
            .read(true)
            .write(true)
            .custom_flags(libc::O_NONBLOCK)
            .open("/dev/net/tun")?;

        // SAFETY: zeros are valid for all fields of this structure.
        let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
        let name = name.bytes().take(libc::IFNAMSIZ - 1);
        for (slot, byte) in request.ifr_name.iter_mut().zip(name) {
            *slot = libc::c_char::from_ne_bytes([byte]);
        }
        let flags = libc::IFF_TUN | libc::IFF_NO_PI | libc::IFF_VNET_HDR;
        request.ifr_ifru.ifru_flags = flags as libc::c_short;
        let header = libc::c_int::from(header_bytes);

        let device = file.as_raw_fd();
        // SAFETY: the first request reads and writes one `ifreq`, the second reads one `int`, and the
        // third takes a number.
        unsafe {
            check(libc::ioctl(device, libc::TUNSETIFF, &raw mut request))?;
            check(libc::ioctl(
                device,
                libc::TUNSETVNETHDRSZ,
                &raw const header,
            ))?;
            check(libc::ioctl(device, libc::TUNSETPERSIST, 1 as libc::c_ulong))?;
        }
        Ok(file.into())
    }

    /// Lets the kernel leave checksums and the segmentation of TCP inside UDP tunnels to the reader,
    /// if the kernel can. The header must have 24 bytes.
    pub fn with_offloads(descriptor: OwnedFd) -> io::Result<Self> {
        // A kernel refuses the offloads that it does not know, which is the only way to ask for them.
        let batches = libc::TUN_F_CSUM | libc::TUN_F_USO4 | libc::TUN_F_USO6;
        let accepts_batches = set_offloads(&descriptor, batches).is_ok();

        let tcp = libc::TUN_F_CSUM | libc::TUN_F_TSO4 | libc::TUN_F_TSO6;
        set_offloads(&descriptor, tcp | TUN_F_UDP_TUNNELS)
            .or_else(|_| set_offloads(&descriptor, 0))?;
        Ok(Self {
            descriptor,
            accepts_batches,
        })
    }
}

#[expect(unsafe_code, reason = "this request has no safe wrapper")]
fn set_offloads(device: &OwnedFd, offloads: libc::c_uint) -> io::Result<()> {
    let offloads = libc::c_ulong::from(offloads);
    // SAFETY: this request takes a number, and no pointer.
    check(unsafe { libc::ioctl(device.as_raw_fd(), libc::TUNSETOFFLOAD, offloads) })
}

fn check(status: libc::c_int) -> io::Result<()> {
    Ok(nix::errno::Errno::result(status).map(drop)?)
}
