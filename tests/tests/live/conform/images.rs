//! Tests the image calls of the Docker SDK for Python with a registry that asks for a login.

use shoal_tests::image::NAME;
use shoal_tests::lab::Lab;
use shoal_tests::registry::{LOCAL, Registry};

use super::python;

/// User `tester` with the password `right`, as `htpasswd -B` writes it.
const USERS: &str = "tester:$2y$05$abcdefghijklmnopqrstuu8xaCxxL82bnl.UY74PMksDxIJShppPC\n";

const SCRIPT: &str = r#"
import docker, io, sys, tarfile
client = docker.DockerClient(base_url=sys.argv[1])
image, registry = sys.argv[2:]
name = registry + '/sdk/app'
source = client.images.get(image)
assert source.tag(name, 'one') and source.tag(name, 'two')

# Logins: a wrong password is refused, and the SDK remembers a right one.
said = list(client.images.push(name, 'one', stream=True, decode=True))
assert 'errorDetail' in said[-1], said
try:
    client.login('tester', 'wrong', registry=registry)
    assert False
except docker.errors.APIError as error:
    assert error.status_code == 401, error
assert client.login('tester', 'right', registry=registry)['Status'] == 'Login Succeeded'

# Push and pull by tag, with progress, and the registry's description of the image.
said = list(client.images.push(name, 'one', stream=True, decode=True))
pushed = [line['aux'] for line in said if 'aux' in line]
assert len(pushed) == 1 and pushed[0]['Tag'] == 'one', said
data = client.images.get_registry_data(name + ':one')
assert data.id == pushed[0]['Digest'], (data.attrs, pushed)
assert data.has_platform(source.attrs['Os'] + '/' + source.attrs['Architecture']), data.attrs
assert 'errorDetail' not in client.images.push(name, 'two')
client.images.remove(name + ':one'); client.images.remove(name + ':two')
pulled = client.images.pull(name, tag='one')
assert pulled.id == source.id and name + ':one' in pulled.tags, pulled.tags
assert name + '@' + data.id in pulled.attrs['RepoDigests'], pulled.attrs['RepoDigests']
assert data.pull().id == source.id
everything = client.images.pull(name, all_tags=True)
assert {name + ':one', name + ':two'} <= set(everything[0].tags), everything
for missing in ['nosuch', 'one@sha256:' + '0' * 64]:
    try:
        client.images.pull(name + ':' + missing)
        assert False
    except docker.errors.NotFound:
        pass

# Archives, lists and removal.
archive = b''.join(everything[0].save(named=name + ':two'))
client.images.remove(name + ':two')
loaded, = client.images.load(archive)
assert loaded.id == source.id and name + ':two' in loaded.tags
listed = client.images.list(name=name, filters={'dangling': False})
assert [found.id for found in listed] == [source.id], listed
assert client.images.list(filters={'reference': 'nosuch*'}) == []
assert len(pulled.history()) == len(source.history())
tar = io.BytesIO()
with tarfile.open(fileobj=tar, mode='w') as root:
    root.addfile(tarfile.TarInfo('empty'))
client.api.import_image_from_data(tar.getvalue(), repository='imported', tag='x')
imported = client.images.get('imported:x')
assert len(imported.attrs['RootFS']['Layers']) == 1, imported.attrs
assert imported.id in [found['Id'] for found in client.df()['Images']]
client.images.remove(imported.id)
try:
    client.images.get('imported:x')
    assert False
except docker.errors.ImageNotFound:
    pass
assert client.images.prune({'dangling': True})['ImagesDeleted'] in (None, [])
"#;

#[test]
fn the_sdk_for_python_handles_images() -> anyhow::Result<()> {
    let python = python()?;
    let lab = Lab::up_with("sdk-images", 1, 0, &["--no-cluster"])?;
    lab.load_image(&["m1"])?;
    let users = format!("{}/users", lab.dir());
    std::fs::write(&users, USERS)?;
    let registry = Registry::start_shoal(&lab, "m1", "127.0.0.1:5000", &["--users", &users])?;
    // The credentials of this machine's user must not take part.
    let own = format!("DOCKER_CONFIG={}", lab.dir());
    let script = [
        "env",
        &own,
        &python,
        "-c",
        SCRIPT,
        &lab.socket("m1"),
        NAME,
        LOCAL,
    ];
    lab.on("m1", &script)?.ok()?;
    drop(registry);
    lab.down()
}
