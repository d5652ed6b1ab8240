use futures::FutureExt;
use rand::SeedableRng;
use shoal_kit::transport::SimulatedNetwork;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

type End = Box<dyn SimulatedStream>;

fn wait(network: &Network, seconds: u32) {
    for _ in 0..seconds * 100 {
        network.deliver();
        clock::advance(Duration::from_millis(10));
    }
}

/// Returns a network with a connection from host 0 to host 1.
fn connected() -> (Network, End, End) {
    let network = Network::new(StdRng::seed_from_u64(1));
    let client = network.add_host();
    let server = network.add_host();
    let (addr, mut arrivals) = server.listen((server.address(), 80).into()).unwrap();
    let connecting = client.connect(&addr.to_string());
    wait(&network, 1);
    (
        network,
        connecting.now_or_never().unwrap().unwrap(),
        arrivals.try_recv().unwrap().0,
    )
}

fn write(end: &mut End, byte: u8) {
    end.write_u8(byte).now_or_never().unwrap().unwrap();
}

fn read(end: &mut End) -> Option<Result<u8, ErrorKind>> {
    Some(end.read_u8().now_or_never()?.map_err(|error| error.kind()))
}

#[test]
fn lost_packets_keep_their_order() {
    let (network, mut client, mut server) = connected();
    network.set_link(Link {
        delay: Duration::from_millis(100),
        loss: 0.2,
    });
    (0..100).for_each(|byte| write(&mut client, byte));
    drop(client);
    wait(&network, 10);
    (0..100).for_each(|byte| assert_eq!(read(&mut server), Some(Ok(byte))));
    assert_eq!(read(&mut server), Some(Err(ErrorKind::UnexpectedEof)));
}

#[test]
fn a_short_cut_delays_one_direction_and_a_long_one_breaks_the_connection() {
    let (network, mut client, mut server) = connected();
    network.set_cut(0, 1, true);
    write(&mut client, 1);
    write(&mut server, 2);
    wait(&network, 3);
    assert_eq!((read(&mut server), read(&mut client)), (None, Some(Ok(2))));

    network.set_cut(0, 1, false);
    wait(&network, 4);
    assert_eq!(read(&mut server), Some(Ok(1)));

    network.set_cut(0, 1, true);
    wait(&network, 46);
    assert_eq!(read(&mut client), Some(Err(ErrorKind::TimedOut)));
    assert_eq!(read(&mut server), Some(Err(ErrorKind::ConnectionReset)));
}
