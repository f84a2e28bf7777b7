"""Logins to the console with the authorization code flow of an OpenID Connect provider."""
import contextlib
import pathlib
import sys
import urllib.parse

from botocore.exceptions import ClientError

from fixtures import HOSTILE, LONG, PHONE, expect, run_tests

sys.path.append(str(pathlib.Path(__file__).parents[1] / "s3/identity"))
from oidc_server import HTTP, Provider
from sso_files import file

IDP = Provider(name="127.0.0.1:0")


def register(server):
    """Registers a client, so that the provider checks the secret and the redirect URI."""
    return HTTP.post(f"{IDP.issuer}/oauth2/clients", json={"redirect_uris": [server.url + "oidc-callback"]}).json()


def configure(server, *flags, secret=None):
    client = register(server)
    credentials = ["--client-id", client["client_id"], "--client-secret-file", file(secret or client["client_secret"])]
    return server.cairn("sso", "add-oidc", IDP.issuer, "--replace", *credentials, "--claim", "groups", "--policy", "staff=AmazonS3FullAccess", *flags)


def set_user(subject, groups=("staff",), **claims):
    HTTP.put(f"{IDP.issuer}/users/{subject}", json={"groups": groups, **claims}).raise_for_status()


def begin(tab):
    """Goes to the provider's page, from a page that needs a login."""
    tab.open("credentials")
    tab.link(f"Log in with {IDP.name}").click()
    expect(tab.get_by_role("heading", name="Authorize Client")).to_be_visible()
    return tab


def log_in(tab, subject, **claims):
    set_user(subject, **claims)
    begin(tab).get_by_placeholder("sub").fill(subject)
    tab.button("Authorize").click()
    return tab


def callback(tab, subject):
    """Approves the login that the tab has begun, and returns the URL to which the provider would send it."""
    set_user(subject)
    return HTTP.post(tab.url, data={"sub": subject}).headers["location"]


def expect_refusal(tab, text, status=401):
    tab.allow_failed_requests(status)
    tab.expect_text(text)
    assert not tab.context.cookies()


def temporary_client(server, tab):
    # The page refreshes itself after the POST. That must not overlap with the end of the login.
    with tab.expect_response(lambda response: response.request.method == "GET" and "/credentials" in response.url):
        tab.open_dialog("Show credentials")
    tab.get_by_text("Separate values").click()
    names = ["Access key", "Secret key", "Session token"]
    *key, token = (tab.scope.get_by_role("group", name=name, exact=True).inner_text() for name in names)
    return server.client("s3", key, token)


def test_login_gives_temporary_credentials_until_it_is_revoked(server, new_tab):
    configure(server)
    tab = log_in(new_tab(), "alice", preferred_username="Alice A.")
    expect(tab.get_by_role("heading", level=1)).to_have_text("My keys")
    expect(tab.locator(".account")).to_contain_text("Alice A.")
    expect(tab.get_by_role("navigation", name="Main").get_by_role("link")).to_have_text(["Buckets", "My keys"])
    tab.expect_text("They expire on")
    expect(tab.button("Create key")).to_have_count(0)
    tab.audit("credentials-sso")

    s3 = temporary_client(server, tab)
    s3.create_bucket(Bucket="of-alice")
    assert "of-alice" in server.shell(tab.scope.get_by_role("group", name="For AWS CLI").inner_text().replace("console.test", "127.0.0.1"))
    tab.audit("credentials-temporary")

    server.cairn("sso", "revoke", IDP.name)
    tab.reload()
    expect(tab.link(f"Log in with {IDP.name}")).to_be_visible()
    with contextlib.suppress(ClientError):
        s3.list_buckets()
        raise AssertionError("the credentials were not revoked")


def test_provider_is_added_with_the_form(server, tab, new_tab):
    configure(server)
    tab.open("access")
    tab.link("Single sign-on").click()
    tab.link(IDP.name).click()
    tab.open_dialog("Remove")
    tab.enter({f"Type {IDP.name} to confirm": IDP.name})
    tab.submit("Remove", "Removed the provider")

    tab.open_dialog("Add OpenID Connect")
    expect(tab.get_by_role("group", name="Redirect URI")).to_have_text(server.url + "oidc-callback")
    client = register(server)
    tab.enter({"Issuer": "http://127.0.0.1:1", "Client ID": client["client_id"], "Client secret": client["client_secret"],
               "Map to policies": "staff=AmazonS3FullAccess\n\nall guests=readonly"})
    tab.audit("sso-oidc")
    tab.allow_failed_requests(409)
    tab.button("Test and save").click()
    tab.expect_text("was not saved")
    tab.enter({"Issuer": IDP.issuer})
    command = tab.command()
    tab.submit("Test and save", "Saved the provider")
    assert client["client_secret"] not in command + tab.url + tab.content()
    tab.audit("sso-provider")
    expect(log_in(new_tab(), "alice").button("Log out")).to_be_visible()

    saved = server.cairn("sso", "show", IDP.name)
    server.shell(command.replace("secret.txt", str(file(client["client_secret"]))) + " --replace")
    assert server.cairn("sso", "show", IDP.name) == saved
    tab.link("Single sign-on").click()
    expect(tab.row(IDP.issuer)).to_be_visible()
    tab.audit("access-sso")
    tab.set_viewport_size(PHONE)
    tab.reload()
    expect(tab.link("Single sign-on")).to_be_in_viewport(ratio=0.95)


if LONG:

    def test_editing_a_provider_drops_nothing(server, tab):
        unusual = ["--client-id", "other", "--by-name", "--policy", f" {HOSTILE}\n=readonly", "--bearer-token-file", file("t0ken")]
        before = configure(server, *unusual)
        server.iam.update_open_id_connect_provider_thumbprint(OpenIDConnectProviderArn=before["arn"], ThumbprintList=["a" * 40])
        tab.open("sso-provider", name=IDP.name)
        tab.open_dialog("Edit")
        tab.enter({"Groups claim": "teams", "Remove the bearer token": True})
        assert "--client-secret-file" in tab.command() and "--bearer-token-file" not in tab.command()
        tab.allow_failed_requests(400, 409)
        tab.button("Test and save").click()
        tab.expect_text("enter the client secret again")
        tab.audit("sso-oidc-edit")
        tab.enter({"Client secret": "rotated"})
        tab.submit("Test and save", "Saved the provider")
        assert server.cairn("sso", "show", IDP.name) == {**before, "oidc": {**before["oidc"], "claim": "teams"}, "has_secret": False}
        assert server.iam.get_open_id_connect_provider(OpenIDConnectProviderArn=before["arn"])["ThumbprintList"] == ["a" * 40]

        tab.open_dialog("Edit")
        configure(server)
        tab.button("Test and save").click()
        tab.expect_text("has changed since you opened it")


def test_callback_with_a_wrong_state_is_refused(server, new_tab):
    configure(server)
    tab = begin(new_tab())
    tab.goto(callback(tab, "alice").replace("state=", "state=x"))
    expect_refusal(tab, "was not started in this browser")


def test_code_of_another_login_is_refused(server, new_tab):
    configure(server)
    attacker, victim = begin(new_tab()), begin(new_tab())
    stolen, own = (urllib.parse.parse_qs(callback(tab, "alice").partition("?")[2]) for tab in (victim, attacker))
    attacker.open("oidc-callback", code=stolen["code"][0], state=own["state"][0])
    # The mock ignores PKCE, so this tests the nonce.
    expect_refusal(attacker, "not issued for this login")


def test_replayed_callback_is_refused(server, new_tab):
    configure(server)
    tab = begin(new_tab())
    url, cookies = callback(tab, "alice"), tab.context.cookies()
    tab.goto(url)
    expect(tab.button("Log out")).to_be_visible()
    other = new_tab()
    other.goto(url)
    expect_refusal(other, "expired")
    other.context.add_cookies(cookies)
    other.goto(url)
    expect_refusal(other, "provider rejected the login")


def test_canceled_login_and_unmapped_user_are_refused(server, new_tab):
    configure(server)
    tab = begin(new_tab())
    tab.button("Deny access").click()
    expect_refusal(tab, "canceled")
    expect_refusal(log_in(tab, "mallory", groups=["guests"]), "groups is mapped")


def test_wrong_client_secret_fails_the_login(server, new_tab):
    configure(server, secret="wrong")
    expect_refusal(log_in(new_tab(), "alice"), "identity provider", 503)


def test_login_with_many_groups_is_split_over_cookies(server, new_tab):
    configure(server)
    tab = log_in(new_tab(), "busy", groups=["staff", *(f"department-of-engineering-{n}" for n in range(100))])
    expect(tab.button("Log out")).to_be_visible()
    assert len(tab.context.cookies()) > 1
    temporary_client(server, tab).list_buckets()
    tab.button("Done").click()
    tab.button("Log out").click()
    expect(tab.button("Log in")).to_be_visible()
    assert not tab.context.cookies()


def test_hostile_user_name_is_text(server, new_tab):
    configure(server)
    tab = log_in(new_tab(), HOSTILE, preferred_username=HOSTILE + "\u202e\n")
    expect(tab.locator(".account strong")).to_have_text(HOSTILE + r"\u{202e}\n")
    expect(tab.get_by_role("group", name="ARN")).to_contain_text(HOSTILE)


run_tests(globals())
