"""Logging in and out, the defenses against other sites, the frame around every page, and the console's address."""
import concurrent.futures
import contextlib
import json
import os
import pathlib
import re
import socket
import subprocess
import tempfile
import urllib.parse

from playwright.sync_api import expect

from fixtures import BEHIND_PROXY, CAIRN, HOSTILE, TIMEOUT_SECONDS, fetch, run_tests, wait_for

# Outside the ranges from which tests get free ports, on a loopback address of this process.
OWN_HOST, OWN_PORT = f"127.255.{os.getpid() // 250 % 250}.{1 + os.getpid() % 250}", 8137


def origin(url):
    return "{0.scheme}://{0.netloc}".format(urllib.parse.urlsplit(url))


def post(url, fields=None, headers=None):
    """Submits a form as the console's own page would."""
    return fetch(url, "POST", urllib.parse.urlencode(fields or {}).encode(), {"Origin": origin(url), **(headers or {})})


def post_key(url, key, headers=None):
    return post(url, {"access_key": key[0], "secret_key": key[1]}, headers)


def cookie_of(response):
    return {"Cookie": response.headers["Set-Cookie"].partition(";")[0]}


def is_logged_in(server, cookie):
    status = fetch(server.url + "buckets", headers={**cookie, "x-cairn-fetch": "user"}).status
    assert status in (200, 401), status
    return status == 200


def bucket_names(server):
    return [bucket["Name"] for bucket in server.s3.list_buckets()["Buckets"]]


def open_link(tab, link):
    tab.goto(link, wait_until="commit")
    # Over plain HTTP to a host name, a browser does not say whether another site has opened the link.
    if BEHIND_PROXY:
        tab.button("Log in with this link").click()


def test_link_without_fetch_metadata_needs_a_click(server):
    page = lambda headers: fetch(server.login_link, headers=headers).read()
    assert b"data-submit-on-load" in page({"Sec-Fetch-Site": "none"})
    assert b"data-submit-on-load" not in page({}) + page({"Sec-Fetch-Site": "same-site"})


def test_second_login_cookie_is_refused(server, tab):
    tab.goto("about:blank")
    (cookie,) = [f"{it['name']}={it['value']}" for it in tab.context.cookies()]
    assert [fetch(server.url + "buckets", headers={"Cookie": line}).status for line in (cookie, f"{cookie}; {cookie}")] == [200, 400]


def test_link_logs_in_only_once(server, new_tab):
    assert fetch(server.login_link).status == 200, "fetching a link, as a mail scanner does, must not use it up"
    first, second = new_tab(), new_tab()
    open_link(first, server.login_link)
    expect(first.button("Log out")).to_be_visible()
    assert "token" not in first.url
    second.allow_failed_requests(401)
    open_link(second, server.login_link)
    expect(second.get_by_role("alert")).to_contain_text("has already been used")
    assert not second.context.cookies()


def test_one_of_several_concurrent_uses_of_a_link_succeeds(server):
    address, _, token = server.cairn("console")["url"].partition("login?token=")
    assert address == server.url
    with concurrent.futures.ThreadPoolExecutor(6) as pool:
        responses = pool.map(lambda _: post(address + "login-link", {"token": token}, {"X-Forwarded-For": "192.0.2.1"}), range(6))
    assert sorted(response.status for response in responses) == [303] + 5 * [401]


def test_link_logs_in_as_its_caller(server, new_tab):
    key = server.new_user("linked")
    keys = f"AWS_ACCESS_KEY_ID={key[0]} AWS_SECRET_ACCESS_KEY='{key[1]}'"
    tab = new_tab()
    open_link(tab, server.shell(f"{keys} cairn console --endpoint {server.endpoint}").strip())
    expect(tab.locator(".account")).to_contain_text("linked")
    expect(tab.get_by_role("navigation", name="Main").get_by_role("link")).to_have_text(["Buckets", "My keys"])


def test_login_page_rejects_a_wrong_key(server, new_tab):
    tab = new_tab()
    tab.allow_failed_requests(401)
    tab.open("login")
    tab.expect_text("This connection is not encrypted")
    tab.enter_key((HOSTILE, "wrong"))
    expect(tab.get_by_role("alert")).to_contain_text("secret key is wrong")
    assert not tab.context.cookies()
    tab.audit("login")
    tab.enter_key()
    tab.expect_text("Connection not encrypted")


def test_logout_ends_a_copy_of_the_cookie(server, tab):
    copy = {"Cookie": "{name}={value}".format(**tab.context.cookies()[0])}
    other = cookie_of(post_key(server.url + "login", server.root_key))
    tab.open("buckets")
    assert is_logged_in(server, copy)
    tab.submit("Log out", "You are logged out")
    assert not is_logged_in(server, copy)
    assert is_logged_in(server, other)


def test_disabling_a_key_ends_its_logins_permanently(server):
    key = server.new_user("disabled")
    cookie = cookie_of(post_key(server.url + "login", key))
    assert is_logged_in(server, cookie)
    for status in "Inactive", "Active":
        server.iam.update_access_key(UserName="disabled", AccessKeyId=key[0], Status=status)
        assert not is_logged_in(server, cookie), status
    assert is_logged_in(server, cookie_of(post_key(server.url + "login", key)))


def test_login_returns_to_the_requested_page(server, new_tab):
    tab = new_tab()
    tab.open("buckets", prefix="a&b")
    expect(tab.get_by_role("heading", name="Log in")).to_be_visible()
    tab.enter_key()
    expect(tab.page).to_have_url(server.url + "buckets?prefix=a%26b")


def test_login_does_not_redirect_to_another_site(server):
    for target in "//evil.test", "https://evil.test", "/\\evil.test", "javascript:alert(1)", "../a", "a?\r\nSet-Cookie: a=b":
        response = post_key(server.url + "login?" + urllib.parse.urlencode({"next": target}), server.root_key)
        assert (response.status, response.headers["Location"]) == (303, "./"), target


def test_expired_login_keeps_the_form(server, tab):
    tab.allow_failed_requests(401)
    tab.open("buckets")
    tab.open_dialog(tab.button("Create bucket").first)
    tab.enter({"Bucket name": "half-filled"})
    tab.context.clear_cookies()
    tab.button("Create bucket").click()
    login = tab.get_by_role("dialog", name="Log in again")
    expect(login).to_be_visible()
    tab.audit("login-again")
    tab.enter_key()
    expect(login).to_have_count(0)
    assert "half-filled" not in bucket_names(server)
    expect(tab.scope.get_by_label("Bucket name", exact=True)).to_have_value("half-filled")
    tab.button("Create bucket").click()
    wait_for(lambda: "half-filled" in bucket_names(server))


def test_html_object_cannot_submit_a_form_to_the_console(server, tab):
    server.s3.create_bucket(Bucket="attacker")
    page = f'<link rel=icon href="data:,"><form method=post action="{server.url}logout"><button>Go</button></form>'
    server.s3.put_object(Bucket="attacker", Key="page", Body=page, ContentType="text/html")
    # On the console's host name, so that the browser sends the cookie despite `SameSite`.
    endpoint = server.endpoint.replace("127.0.0.1", urllib.parse.urlsplit(server.url).hostname)
    server.s3.put_bucket_policy(Bucket="attacker", Policy=json.dumps({"Version": "2012-10-17", "Statement": [
        {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::attacker/*"}]}))
    tab.allow_failed_requests(403, 404)
    tab.goto(f"{endpoint}/attacker/page")
    with tab.expect_response(server.url + "logout") as submitted:
        tab.button("Go").click()
    assert submitted.value.status == 403 and "cookie" in submitted.value.request.all_headers()
    tab.expect_text("did not come from a page at")
    tab.open("buckets")
    expect(tab.button("Log out")).to_be_visible()


def test_changes_from_other_origins_are_rejected(server):
    cookie = cookie_of(post_key(server.url + "login", server.root_key))
    same_site = {"Origin": origin(server.url), "Sec-Fetch-Site": "same-site"}
    for headers in {}, {"Origin": "null"}, {"Origin": server.endpoint}, {"Origin": origin(server.url) + ".evil.test"}, same_site:
        for method, route in ("POST", "logout"), ("POST", "login"), ("PUT", "upload"):
            assert fetch(server.url + route, method, b"", {**cookie, **headers}).status == 403, (route, headers)
    assert fetch(server.url + "logout", headers=cookie).status == 404
    assert is_logged_in(server, cookie)


def test_unknown_host_names_are_rejected(server):
    direct = re.search(r"console +(http\S+)", server.banner)[1] + "login"
    response = fetch(direct, headers={"Host": "rebound.test"})
    assert response.status == 403 and b"--console-url" in response.read()
    rebound = {"Host": "rebound.test", "Origin": "http://rebound.test", "Sec-Fetch-Site": "same-origin"}
    assert post_key(direct, server.root_key, rebound).status == 403
    assert fetch(direct, headers={"Host": "localhost"}).status == 200


def test_responses_have_security_headers_and_no_secret_key(server):
    login = post_key(server.url + "login", server.root_key)
    assert set(login.headers["Set-Cookie"].split("; ")[1:]) == {"Max-Age=3600", "Path=/", "HttpOnly", "SameSite=Lax"}
    routes = "", "login", "buckets", "credentials", "missing", "assets/console.js"
    for response in login, *(fetch(server.url + route, headers=cookie_of(login)) for route in routes):
        headers, policy = response.headers, response.headers["Content-Security-Policy"]
        assert "default-src 'self'" in policy and "frame-ancestors 'none'" in policy and "unsafe" not in policy, response.url
        assert (headers["X-Content-Type-Options"], headers["Cache-Control"]) == ("nosniff", "no-store"), response.url
        assert server.root_key[1] not in str(headers) + response.read().decode(), response.url


def test_s3_root_redirects_only_browsers(server, new_tab):
    tab = new_tab()
    tab.goto(server.endpoint)
    expect(tab.get_by_role("heading", name="Log in")).to_be_visible()
    assert tab.url.startswith(server.url)
    assert fetch(server.endpoint, headers={"Accept": "*/*"}).status == 403
    assert "Buckets" in server.s3.list_buckets()


def test_unknown_page(tab):
    tab.allow_failed_requests(404)
    assert tab.open("missing").status == 404
    tab.audit("not-found")
    tab.link("Go to the start page").click()
    expect(tab.button("Log out")).to_be_visible()


def test_keyboard_navigation(tab):
    tab.open("buckets")
    tab.keyboard.press("Tab")
    expect(tab.link("Skip to the content")).to_be_focused()
    tab.keyboard.press("Enter")
    expect(tab.get_by_role("main")).to_be_focused()
    opener = tab.button("Create bucket").first
    opener.press("Enter")
    expect(tab.get_by_role("dialog").get_by_label("Bucket name", exact=True)).to_be_focused()
    tab.keyboard.press("Escape")
    expect(tab.get_by_role("dialog")).to_have_count(0)
    expect(opener).to_be_focused()


def test_theme_is_remembered(tab):
    tab.open("buckets")
    body, switch = tab.locator("body"), tab.button("Switch between light and dark")
    light = body.evaluate("body => getComputedStyle(body).color")
    switch.click()
    expect(body).not_to_have_css("color", light)
    tab.reload()
    expect(body).not_to_have_css("color", light)
    switch.click()
    expect(body).to_have_css("color", light)


def test_failed_logins_are_throttled_by_source(server):
    def status(secret, source):
        return post_key(server.url + "login", (server.root_key[0], secret), {"X-Forwarded-For": source}).status

    assert [status("wrong", "192.0.2.2") for _ in range(10)] == 10 * [401]
    wait_for(lambda: status("wrong", "192.0.2.2") == 429 and status(server.root_key[1], "192.0.2.2") == 429)
    assert status(server.root_key[1], "192.0.2.3") == 303
    metrics = fetch(re.search(r"metrics +(\S+)", server.banner)[1]).read().decode()
    assert 'cairn_console_logins_total{method="key",result="throttled"}' in metrics


@contextlib.contextmanager
def started(*arguments, mode=("dev", "--drives", "1", "--dir")):
    """Yields the output of another server once it runs or has exited, and its directory."""
    with tempfile.TemporaryDirectory() as home, open(f"{home}/log", "w") as output:
        command = [CAIRN, *mode, f"{home}/data", "--listen", f"{OWN_HOST}:{OWN_PORT}", *arguments]
        process, log = subprocess.Popen(command, stdout=output, stderr=output, cwd=home), pathlib.Path(output.name)
        try:
            wait_for(lambda: "Press Ctrl-C" in log.read_text() or process.poll() is not None)
            yield log.read_text(), f"{home}/data"
        finally:
            process.terminate()
            process.wait(TIMEOUT_SECONDS)


def link_command(directory):
    return subprocess.run([CAIRN, "console", "--dir", directory], capture_output=True, text=True)


# These start their own servers, which a proxy would not affect.
if not BEHIND_PROXY:

    def test_server_uses_the_default_port_and_prints_no_link():
        with started(mode=("server", "--form", "drive", "--state")) as (output, directory):
            url = f"http://{OWN_HOST}:{OWN_PORT + 100}/"
            assert f"  console      {url}\n" in output and "token" not in output, output
            assert link_command(directory).stdout.startswith(url + "login?token=")
            assert fetch(url + "login").status == 200

    def test_console_can_be_turned_off():
        with started("--console", "off") as (output, directory):
            assert "Press Ctrl-C" in output and "  console " not in output and "token" not in output, output
            assert fetch(f"http://{OWN_HOST}:{OWN_PORT}/", headers={"Accept": "text/html"}).status == 403
            assert "does not serve the console" in link_command(directory).stderr

    def test_metrics_keep_the_default_port_of_the_console():
        with started("--metrics", f"{OWN_HOST}:{OWN_PORT + 100}") as (output, _):
            assert "without the web console" in output and "--console HOST:PORT" in output and "Press Ctrl-C" in output, output
            assert fetch(f"http://{OWN_HOST}:{OWN_PORT + 100}/metrics").status == 200

    def test_unusable_settings_stop_the_server_before_it_creates_anything():
        with socket.create_server((OWN_HOST, 0)) as taken:
            for arguments, message in [
                (("--console", "%s:%d" % taken.getsockname()), "cannot serve the console on"),
                (("--s3-url", "https://example.org/s3"), "has a path"),
                (("--s3-url", "https://example.org", "--console-url", "https://example.org/console"), "same origin"),
            ]:
                with started(*arguments) as (output, directory):
                    assert message in output and not os.path.exists(directory), output

    def test_cookie_is_secure_behind_a_proxy_with_tls():
        with started("--console-url", "https://example.org/storage") as (output, _):
            token = re.search(r"https://example.org/storage/login\?token=(\S+)", output)[1]
            url = f"http://{OWN_HOST}:{OWN_PORT + 100}/storage/"
            assert b"not encrypted" not in fetch(url + "login").read()
            cookie = post(url + "login-link", {"token": token}, {"Origin": "https://example.org"}).headers["Set-Cookie"]
            assert cookie.startswith("__Host-") and {"Secure", "Path=/"} <= set(cookie.split("; ")), cookie


run_tests(globals(), "--trusted-proxies", "127.0.0.1", "--metrics", "127.0.0.1:0")
