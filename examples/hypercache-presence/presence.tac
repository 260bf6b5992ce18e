from twisted.application.service import Application

from hypercache import LinkFactory, LinkService
from hypercache_presence.service import Presence

application = Application("presence")
factory = LinkFactory([Presence], {"plugins.presence.max_users": 1000})
LinkService("unix:presence.sock", factory).setServiceParent(application)
